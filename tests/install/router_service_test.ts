/**
 * Runs the Debian package's router under systemd on an application's host, while psycopg keeps logging in with
 * `connect_timeout=15`.
 *
 * @module
 */
import { assertEquals, assertMatch, assertNotEquals } from "@std/assert";
import { quoteShellWord } from "../../base/mod.ts";
import { print } from "../kits/base/print.ts";
import { containerTest, createEngineObject, podman, type TestContainer } from "../kits/containers/mod.ts";
import { docBlock } from "../kits/docs/mod.ts";
import { ROUTER } from "../wording/patterns/router.ts";
import { createPackageFolder, runInSourceTree } from "./package_steps.ts";
import { prepareMachine, retryOnMachine as retry, runOnMachine as sh } from "./systemd_machines.ts";

const PSQL = 'psql "$(cat /etc/app.url)" -At';
const MAIN_PID = "systemctl show pgraft-router --value -p MainPID";
const LISTENERS = "ss -Hltn | awk '{ print $4 }' | sort";
const LOGINS = "/var/log/logins";

/** An application that knows nothing of the router's unit. It starts as early as an ordinary service can. */
const LOGINS_UNIT = `[Service]
ExecStart=/bin/sh -c 'exec python3 /packages/logins.py "$$(cat /etc/app.url)" > ${LOGINS}'
[Install]
WantedBy=multi-user.target`;

interface Site {
  readonly node: TestContainer;
  readonly app: TestContainer;
}

/** Replaces the unit's overrides. They apply from the next start. */
function configure(app: TestContainer, ...variables: readonly string[]): Promise<string> {
  const lines = variables.map((variable) => `Environment=PGRAFT_ROUTER_${variable}`).join("\n");
  return sh(
    app,
    `mkdir -p /etc/systemd/system/pgraft-router.service.d
    echo '[Service]\n${lines}' > /etc/systemd/system/pgraft-router.service.d/override.conf
    systemctl daemon-reload`,
  );
}

/** Waits for some more logins, ends the application, and expects that none of its logins has failed. */
async function assertNoLoginFailed(app: TestContainer): Promise<void> {
  const before = Number(await retry(app, `wc -l < ${LOGINS}`));
  await retry(app, `test $(wc -l < ${LOGINS}) -gt ${before + 10}`);
  const outcomes = (await sh(app, `systemctl stop logins; cat ${LOGINS}; rm ${LOGINS}`)).split("\n");

  assertEquals(outcomes.filter((outcome) => !outcome.startsWith("ok")), []);
  const longest = Math.max(...outcomes.map((outcome) => Number(outcome.split(" ")[1])));
  print(`${outcomes.length} logins, none failed, the slowest took ${longest} s`);
}

/** Runs a script that replaces the router's process, while logins arrive and a pool's session is idle. */
async function assertRefusesNoLogin(app: TestContainer, script: string): Promise<void> {
  await sh(app, `systemctl start logins; (sleep 600 | ${PSQL}) > /dev/null 2>&1 &`);
  await retry(app, `grep -q ok ${LOGINS}`);
  const before = await sh(app, MAIN_PID);

  await sh(app, script);

  await assertNoLoginFailed(app);
  assertNotEquals(await sh(app, MAIN_PID), before);
}

/** A script that restarts the router during a transaction, which commits after `seconds`. */
function restartDuringTransaction(seconds: number): string {
  return `${PSQL} -v ON_ERROR_STOP=1 -c begin -c '\\! touch /tmp/begun; sleep ${seconds}' -c 'select 1' -c commit &
    until rm /tmp/begun 2> /dev/null; do sleep 0.1; done
    systemctl restart pgraft-router
    wait $!`;
}

/** Creates a token with a guide's block, and sets the router up with it. */
async function initRouter({ node, app }: Site, tokenBlock: string): Promise<void> {
  const token = await sh(node, `exec 2> /dev/null\n${tokenBlock}`);
  await sh(app, `echo ${quoteShellWord(token)} | ${docBlock("docs/operate/connect.md#router-init")}`);
}

async function setsUp({ node, app }: Site): Promise<void> {
  await sh(node, docBlock("README.md#first", { "10.0.0.1": await node.address() }));
  await retry(node, "pgraft ctl sql query -d app 'select 1'");
  const url = `postgresql://app:${await sh(node, "cat /etc/pgraft/first_user.password")}@127.0.0.1:7432/app`;
  await sh(
    app,
    `echo '${url}' > /etc/app.url; cat > /etc/systemd/system/logins.service <<'UNIT'\n${LOGINS_UNIT}\nUNIT`,
  );

  await initRouter({ node, app }, docBlock("docs/operate/connect.md#router-token"));

  assertEquals(await sh(app, `${PSQL} -c 'select ssl from pg_stat_ssl where pid = pg_backend_pid()'`), "t");
  assertEquals(await sh(app, "systemd-analyze verify pgraft-router.service 2>&1"), "");
}

async function reboot(app: TestContainer): Promise<void> {
  await podman("restart", app.name);
  await retry(app, "systemctl is-active multi-user.target");
}

async function boots({ app }: Pick<Site, "app">): Promise<void> {
  await sh(app, "systemctl enable logins");

  await reboot(app);

  await assertNoLoginFailed(app);
  await sh(app, "systemctl disable logins");
}

async function restartsSlowly({ app }: Site): Promise<void> {
  await configure(app, "DRAIN_TIMEOUT=25s");
  await sh(app, "systemctl restart pgraft-router");

  // The transaction outlasts the clients' connect_timeout of 15 s.
  await assertRefusesNoLogin(app, restartDuringTransaction(18));
}

/** Each transaction takes 6 s, and the next begins soon after, so the pool is never idle as a whole. */
async function restartsBesideBusyPool({ app }: Site): Promise<void> {
  const transaction = "begin;\n\\echo begun\nselect pg_sleep(6);\ncommit;\n\\echo committed\n\\! sleep 0.5";
  const session = `yes ${quoteShellWord(transaction)} | ${PSQL} -q -v ON_ERROR_STOP=1`;
  const pool = `for delay in 0 2 4; do (sleep $delay; ${session}) 2> /dev/null & done`;

  const output = await sh(app, `${pool}; sleep 5; systemctl restart pgraft-router; wait`);

  const count = (word: string): number => output.split("\n").filter((line) => line === word).length;
  assertNotEquals(count("begun"), 0);
  assertEquals(count("committed"), count("begun"));
}

async function movesPorts({ app }: Site): Promise<void> {
  // The host never gets the address of the read-only port and the health port, as if its network were still down.
  await configure(app, "READ_WRITE=0.0.0.0:7432", "READ_ONLY=192.0.2.1:7500", "HEALTH=192.0.2.1:7434");

  await sh(app, "systemctl restart pgraft-router");

  assertEquals(await sh(app, LISTENERS), "0.0.0.0:7432\n192.0.2.1:7500");
  await retry(app, "test $(systemctl show pgraft-router --value -p NFileDescriptorStore) = 2");
  await assertRefusesNoLogin(app, "systemctl restart pgraft-router");
  await boots({ app });
}

async function failsToStart({ app }: Site, ...variables: readonly string[]): Promise<void> {
  await configure(app, ...variables);

  await sh(app, "! systemctl restart pgraft-router");

  // psql exits with 2 if it cannot connect. One that hung would be killed by the timeout, with another code.
  assertEquals(await sh(app, `timeout 60 ${PSQL} -c 'select 1' 2> /dev/null || echo $?`), "2");
}

async function stops({ app }: Site): Promise<void> {
  await configure(app, "DRAIN_TIMEOUT=1min", "WAIT_TIMEOUT=3s");
  await sh(app, "systemctl restart pgraft-router");
  const stopAndWait = `systemctl stop --no-block pgraft-router; while ss -Hltn | grep -q .; do sleep 0.1; done`;

  await sh(app, `${PSQL} -v ON_ERROR_STOP=1 -c begin -c '\\! ${stopAndWait}' -c 'select 1' -c commit`);

  await retry(app, "test $(systemctl is-active pgraft-router) = inactive");
  assertEquals(await sh(app, LISTENERS), "");
  await sh(app, "systemctl start pgraft-router");
}

/** Expects a login to fail, and returns the error that the client sees. */
function refusal(app: TestContainer): Promise<string> {
  return sh(app, `! PGSSLMODE=require ${PSQL} -c 'select 1' 2>&1`);
}

async function followsRestoreWithSameCa({ node, app }: Site): Promise<void> {
  await sh(node, `install -d -o postgres /mnt/backups/shop\n${docBlock("docs/operate/backups.md#setup")}`);
  await retry(node, "pgraft ctl backup create");
  await sh(node, "mkdir -p /media/safe; cp /var/lib/pgraft/backup_keys /media/safe");
  await sh(node, "chmod 600 /media/safe/backup_keys; systemctl stop pgraft");
  // The next restore uses the copy, which has only one archive.
  await sh(node, "cp -a /mnt/backups/shop /mnt/backups/copy; mv /var/lib/pgraft /var/lib/pgraft.first");
  const before = await sh(app, MAIN_PID);

  await sh(node, "pgraft restore --repository /mnt/backups/shop --to latest --backup-key-file /media/safe/backup_keys");
  await sh(node, "systemctl start pgraft");

  await retry(app, `${PSQL} -c 'select 1'`);
  assertEquals(await sh(app, MAIN_PID), before);
}

async function bootsWithoutCluster({ node, app }: Site): Promise<void> {
  await sh(node, "systemctl stop pgraft");

  await reboot(app);

  assertEquals(await sh(app, "systemctl is-active pgraft-router"), "active");
  assertMatch(await refusal(app), ROUTER.noNodeResponds);
}

async function followsRestore({ node, app }: Site): Promise<void> {
  await sh(node, "mv /etc/pgraft /etc/pgraft.old; mv /var/lib/pgraft /var/lib/pgraft.old");
  const repository = `/mnt/backups/copy --address ${await node.address()}`;
  const restore = docBlock("docs/runbooks/point-in-time-recovery.md#restore", { "s3://backups/shop": repository });

  const output = await sh(node, `exec 2>&1\n${restore}`);
  await sh(node, "systemctl start pgraft");
  await retry(node, "pgraft ctl sql query -d app 'select 1'");

  assertMatch(output, /Standalone routers .* pgraft ctl token router/);
  assertMatch(await refusal(app), ROUTER.unknownCa);

  await initRouter({ node, app }, docBlock("docs/runbooks/point-in-time-recovery.md#router-token"));
  await sh(app, docBlock("docs/runbooks/point-in-time-recovery.md#router-restart"));
  await sh(node, docBlock("docs/runbooks/point-in-time-recovery.md#router-revoke"));

  assertEquals(await sh(app, `${PSQL} -c 'select 1'`), "1");
}

async function uninstalls({ app }: Site): Promise<void> {
  await sh(app, docBlock("docs/start/quick-start.md#remove"));

  assertEquals(await sh(app, LISTENERS), "");
  assertEquals(await sh(app, "find /etc/systemd/system -type l -name 'pgraft*'"), "");
}

const STEPS: Readonly<Record<string, (site: Site) => Promise<void>>> = {
  "a login succeeds as soon as systemctl has started the router": setsUp,
  "a boot refuses no login of a service that is not ordered after the router": boots,
  "a restart refuses no login, and lets an open transaction commit": ({ app }) =>
    assertRefusesNoLogin(app, restartDuringTransaction(2)),
  "a package upgrade refuses no login": ({ app }) => assertRefusesNoLogin(app, "dpkg -i pgraft_*.deb"),
  "a restart refuses no login while a transaction outlasts connect_timeout": restartsSlowly,
  "a restart terminates a busy pool's sessions between their transactions": restartsBesideBusyPool,
  "configured addresses replace the default ones, and stay open too": movesPorts,
  "a router that cannot read its certificate leaves no client hanging": (site) =>
    failsToStart(site, "TLS_CERT=/nonexistent.crt", "TLS_KEY=/nonexistent.key"),
  // The service may not use a privileged port.
  "a router that cannot open its second port leaves no client hanging": (site) =>
    failsToStart(site, "READ_ONLY=127.0.0.1:1"),
  "a stop closes the ports, and lets an open transaction commit": stops,
  "the router follows a restore that keeps the nodes' configuration": followsRestoreWithSameCa,
  "a host boots while its cluster is down, and clients get an error that explains it": bootsWithoutCluster,
  "after a restore with a new CA, clients get an error that names it until the router is set up again": followsRestore,
  "removing the package closes the ports": uninstalls,
};

containerTest("the router service keeps its ports open under systemd", ["dpkg-deb"], async (t) => {
  await using packages = await createPackageFolder();
  await runInSourceTree(`${docBlock("docs/releasing.md#deb", { dist: packages.path })}
    cp tests/install/drivers/logins.py ${packages.path}`);
  await using network = await createEngineObject("network");
  await using cleanup = new AsyncDisposableStack();
  const install = `${docBlock("README.md#install")}\napt-get install -y python3-psycopg iproute2`;
  const boot = await prepareMachine(cleanup, packages.path, async (machine) => void await sh(machine, install));
  const site: Site = { node: await boot(network.name, "db1"), app: await boot(network.name, "web") };

  for (const [title, step] of Object.entries(STEPS)) {
    if (await t.step(title, () => step(site))) continue;
    throw new Error(await sh(site.app, "journalctl -u pgraft-router -n 40"));
  }
});
