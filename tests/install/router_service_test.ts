/**
 * Runs the Debian package's standalone router under systemd on an application's host, `app`. It forwards to a cluster
 * with one machine, `node`. The service `logins` starts a login every 100 ms with `connect_timeout=15`, and writes a
 * line for each: "ok SECONDS", or the error.
 *
 * The steps share both machines, and run in order. `sh()` runs a script as root and rejects if it fails, and `retry()`
 * repeats it until it succeeds. `docBlock()` returns a named code block of a guide. `configure()` replaces all of the
 * router's settings, from its next start on.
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
/** Prints the address of each listening TCP socket. */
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

const STEPS: Readonly<Record<string, (site: Site) => Promise<void>>> = {
  "a login over TLS succeeds as soon as systemctl has started the router": async (site) => {
    await setUpApplication(site);

    await initRouter(site, docBlock("docs/operate/connect.md#router-token"));

    assertEquals(await sh(site.app, `${PSQL} -c 'select ssl from pg_stat_ssl where pid = pg_backend_pid()'`), "t");
  },
  "systemd finds no mistake in the unit": async ({ app }) => {
    assertEquals(await sh(app, "systemd-analyze verify pgraft-router.service 2>&1"), "");
  },
  "a boot refuses no login of a service that is not ordered after the router": async ({ app }) => {
    await assertBootRefusesNoLogin(app);
  },
  "a restart refuses no login while it lets an open transaction commit": async ({ app }) => {
    await assertRefusesNoLogin(app, restartDuringTransaction({ seconds: 2 }));
  },
  "a package upgrade refuses no login": async ({ app }) => {
    await assertRefusesNoLogin(app, "dpkg -i pgraft_*.deb");
  },
  "a restart refuses no login while a transaction outlasts their connect_timeout of 15 s": async ({ app }) => {
    // The old process waits this long for open transactions. 18 s is within that, but more than a login would wait.
    await configure(app, "DRAIN_TIMEOUT=25s");
    await sh(app, "systemctl restart pgraft-router");

    await assertRefusesNoLogin(app, restartDuringTransaction({ seconds: 18 }));
  },
  "a restart terminates a busy pool's sessions between their transactions": async ({ app }) => {
    // Three sessions print "begun" and "committed" for each transaction, until the restart ends them.
    const lines = (await sh(app, restartBesideBusyPool())).split("\n");

    const begun = lines.filter((line) => line === "begun").length;
    const committed = lines.filter((line) => line === "committed").length;
    assertNotEquals(begun, 0);
    assertEquals(committed, begun);
  },
  "configured addresses replace the default ones": async ({ app }) => {
    // The host never gets 192.0.2.1, as if its network were still down. Only the two client ports open even so.
    await configure(app, "READ_WRITE=0.0.0.0:7432", "READ_ONLY=192.0.2.1:7500", "HEALTH=192.0.2.1:7434");

    await sh(app, "systemctl restart pgraft-router");

    assertEquals(await sh(app, LISTENERS), "0.0.0.0:7432\n192.0.2.1:7500");
  },
  "a restart refuses no login on those addresses": async ({ app }) => {
    // Wait until systemd holds both sockets for the next process.
    await retry(app, "test $(systemctl show pgraft-router --value -p NFileDescriptorStore) = 2");

    await assertRefusesNoLogin(app, "systemctl restart pgraft-router");
  },
  "a boot refuses no login on those addresses": async ({ app }) => {
    await assertBootRefusesNoLogin(app);
  },
  "a router that cannot read its certificate leaves no client hanging": async ({ app }) => {
    await configure(app, "TLS_CERT=/nonexistent.crt", "TLS_KEY=/nonexistent.key");

    await sh(app, "! systemctl restart pgraft-router");

    await assertClientDoesNotHang(app);
  },
  "a router that cannot open its second port leaves no client hanging": async ({ app }) => {
    // The service may not use a privileged port.
    await configure(app, "READ_ONLY=127.0.0.1:1");

    await sh(app, "! systemctl restart pgraft-router");

    await assertClientDoesNotHang(app);
  },
  "a stop closes the ports before an open transaction has committed": async ({ app }) => {
    await configure(app, "DRAIN_TIMEOUT=1min", "WAIT_TIMEOUT=3s");
    await sh(app, "systemctl restart pgraft-router");
    const stopAndAwaitClosedPorts =
      `systemctl stop --no-block pgraft-router; while ss -Hltn | grep -q .; do sleep 0.1; done`;

    // psql runs that script in the middle of its transaction, so it commits only after the ports have closed.
    await sh(app, `${PSQL} -v ON_ERROR_STOP=1 -c begin -c '\\! ${stopAndAwaitClosedPorts}' -c 'select 1' -c commit`);

    await retry(app, "test $(systemctl is-active pgraft-router) = inactive");
    assertEquals(await sh(app, LISTENERS), "");
    await sh(app, "systemctl start pgraft-router");
  },
  "the router follows a restore that keeps the node's configuration, without a restart": async ({ node, app }) => {
    await backUpAndLoseData(node);
    const pid = await sh(app, MAIN_PID);

    await sh(
      node,
      "pgraft restore --repository /mnt/backups/shop --to latest --backup-key-file /media/safe/backup_keys",
    );
    await sh(node, "systemctl start pgraft");

    await retry(app, `${PSQL} -c 'select 1'`);
    assertEquals(await sh(app, MAIN_PID), pid);
  },
  "the router starts at a boot while its cluster is down": async ({ node, app }) => {
    await sh(node, "systemctl stop pgraft");

    await reboot(app);

    assertEquals(await sh(app, "systemctl is-active pgraft-router"), "active");
  },
  "its clients are then told that no node responds": async ({ app }) => {
    assertMatch(await loginError(app), ROUTER.noNodeResponds);
  },
  "a restore without the node's configuration says that routers need a new token": async ({ node }) => {
    await sh(node, "mv /etc/pgraft /etc/pgraft.old; mv /var/lib/pgraft /var/lib/pgraft.old");
    // Runs `pgraft restore`, which now has to create a new CA.
    const restore = docBlock("docs/runbooks/point-in-time-recovery.md#restore", {
      "s3://backups/shop": `/mnt/backups/copy --address ${await node.address()}`,
    });

    const output = await sh(node, `exec 2>&1\n${restore}`);

    assertMatch(output, /Standalone routers .* pgraft ctl token router/);
  },
  "once that node runs, clients are told that the router does not know its CA": async ({ node, app }) => {
    await sh(node, "systemctl start pgraft");
    await retry(node, "pgraft ctl sql query -d app 'select 1'");

    assertMatch(await loginError(app), ROUTER.unknownCa);
  },
  "the router works again with a new token": async ({ node, app }) => {
    // The runbook creates a token, restarts the router with it, and revokes the old one.
    await initRouter({ node, app }, docBlock("docs/runbooks/point-in-time-recovery.md#router-token"));
    await sh(app, docBlock("docs/runbooks/point-in-time-recovery.md#router-restart"));
    await sh(node, docBlock("docs/runbooks/point-in-time-recovery.md#router-revoke"));

    assertEquals(await sh(app, `${PSQL} -c 'select 1'`), "1");
  },
  "removing the package leaves no open port and no enabled unit": async ({ app }) => {
    // Runs `apt-get purge`.
    await sh(app, docBlock("docs/start/quick-start.md#remove"));

    assertEquals(await sh(app, LISTENERS), "");
    assertEquals(await sh(app, "find /etc/systemd/system -type l -name 'pgraft*'"), "");
  },
};

containerTest("the router service keeps its ports open under systemd", ["dpkg-deb"], async (t) => {
  await using packages = await createPackageFolder();
  // The block builds the Debian package. The machines see this folder as /packages.
  await runInSourceTree(`${docBlock("docs/releasing.md#deb", { dist: packages.path })}
    cp tests/install/drivers/logins.py ${packages.path}`);
  await using network = await createEngineObject("network");
  await using cleanup = new AsyncDisposableStack();
  // The block installs that package and PostgreSQL.
  const install = `${docBlock("README.md#install")}\napt-get install -y python3-psycopg iproute2`;
  const boot = await prepareMachine(cleanup, packages.path, async (machine) => void await sh(machine, install));
  const site: Site = { node: await boot(network.name, "db1"), app: await boot(network.name, "web") };

  for (const [title, step] of Object.entries(STEPS)) {
    if (await t.step(title, () => step(site))) continue;
    throw new Error(await sh(site.app, "journalctl -u pgraft-router -n 40"));
  }
});

/**
 * Replaces the router's settings, which are variables with the prefix PGRAFT_ROUTER_. They apply from the next start.
 */
function configure(app: TestContainer, ...variables: readonly string[]): Promise<string> {
  const lines = variables.map((variable) => `Environment=PGRAFT_ROUTER_${variable}`).join("\n");
  return sh(
    app,
    `mkdir -p /etc/systemd/system/pgraft-router.service.d
    echo '[Service]\n${lines}' > /etc/systemd/system/pgraft-router.service.d/override.conf
    systemctl daemon-reload`,
  );
}

/** Waits for more than ten further logins, ends the application, and expects that none of its logins has failed. */
async function assertNoLoginFailed(app: TestContainer): Promise<void> {
  const before = Number(await retry(app, `wc -l < ${LOGINS}`));
  await retry(app, `test $(wc -l < ${LOGINS}) -gt ${before + 10}`);
  const outcomes = (await sh(app, `systemctl stop logins; cat ${LOGINS}; rm ${LOGINS}`)).split("\n");

  assertEquals(outcomes.filter((outcome) => !outcome.startsWith("ok")), []);
  const longest = Math.max(...outcomes.map((outcome) => Number(outcome.split(" ")[1])));
  print(`${outcomes.length} logins, none failed, the slowest took ${longest} s`);
}

/** Runs a script that must replace the router's process, while logins arrive and a pool's session is idle. */
async function assertRefusesNoLogin(app: TestContainer, script: string): Promise<void> {
  await sh(app, `systemctl start logins; (sleep 600 | ${PSQL}) > /dev/null 2>&1 &`);
  await retry(app, `grep -q ok ${LOGINS}`);
  const before = await sh(app, MAIN_PID);

  await sh(app, script);

  await assertNoLoginFailed(app);
  assertNotEquals(await sh(app, MAIN_PID), before);
}

/** A script that restarts the router during a transaction, which commits after `seconds`. */
function restartDuringTransaction({ seconds }: { readonly seconds: number }): string {
  return `${PSQL} -v ON_ERROR_STOP=1 -c begin -c '\\! touch /tmp/begun; sleep ${seconds}' -c 'select 1' -c commit &
    until rm /tmp/begun 2> /dev/null; do sleep 0.1; done
    systemctl restart pgraft-router
    wait $!`;
}

/**
 * Runs a guide's block that prints a router token, and pipes that into `pgraft router init`, which starts the service.
 */
async function initRouter({ node, app }: Site, tokenBlock: string): Promise<void> {
  const token = await sh(node, `exec 2> /dev/null\n${tokenBlock}`);
  await sh(app, `echo ${quoteShellWord(token)} | ${docBlock("docs/operate/connect.md#router-init")}`);
}

/** Creates a cluster on the node, and gives the application's host its URL and the stopped service `logins`. */
async function setUpApplication({ node, app }: Site): Promise<void> {
  // Runs `pgraft init`, and starts the node.
  await sh(node, docBlock("README.md#first", { "10.0.0.1": await node.address() }));
  await retry(node, "pgraft ctl sql query -d app 'select 1'");
  const url = `postgresql://app:${await sh(node, "cat /etc/pgraft/first_user.password")}@127.0.0.1:7432/app`;
  await sh(
    app,
    `echo '${url}' > /etc/app.url; cat > /etc/systemd/system/logins.service <<'UNIT'\n${LOGINS_UNIT}\nUNIT`,
  );
}

async function reboot(app: TestContainer): Promise<void> {
  await podman("restart", app.name);
  await retry(app, "systemctl is-active multi-user.target");
}

/** Reboots the host with `logins` enabled, so that they begin while the router is still starting. */
async function assertBootRefusesNoLogin(app: TestContainer): Promise<void> {
  await sh(app, "systemctl enable logins");

  await reboot(app);

  await assertNoLoginFailed(app);
  await sh(app, "systemctl disable logins");
}

/**
 * A script that restarts the router beside three staggered sessions, which print "begun" and "committed". Each
 * transaction takes 6 s, and the next begins soon after, so the pool is never idle as a whole.
 */
function restartBesideBusyPool(): string {
  const transaction = "begin;\n\\echo begun\nselect pg_sleep(6);\ncommit;\n\\echo committed\n\\! sleep 0.5";
  const session = `yes ${quoteShellWord(transaction)} | ${PSQL} -q -v ON_ERROR_STOP=1`;
  const pool = `for delay in 0 2 4; do (sleep $delay; ${session}) 2> /dev/null & done`;
  return `${pool}; sleep 5; systemctl restart pgraft-router; wait`;
}

/** Asserts that a client fails to connect. One that hung would be killed by the timeout, with another exit code. */
async function assertClientDoesNotHang(app: TestContainer): Promise<void> {
  const psqlCannotConnect = "2";
  assertEquals(await sh(app, `timeout 60 ${PSQL} -c 'select 1' 2> /dev/null || echo $?`), psqlCannotConnect);
}

/** Expects a login to fail, and returns the error that the client sees. */
function loginError(app: TestContainer): Promise<string> {
  return sh(app, `! PGSSLMODE=require ${PSQL} -c 'select 1' 2>&1`);
}

/** Takes a backup, saves its key, stops the node, and moves its data away. Its configuration and CA remain. */
async function backUpAndLoseData(node: TestContainer): Promise<void> {
  // The block makes /mnt/backups/shop the backup repository.
  await sh(node, `install -d -o postgres /mnt/backups/shop\n${docBlock("docs/operate/backups.md#setup")}`);
  await retry(node, "pgraft ctl backup create");
  await sh(node, "mkdir -p /media/safe; cp /var/lib/pgraft/backup_keys /media/safe");
  await sh(node, "chmod 600 /media/safe/backup_keys; systemctl stop pgraft");
  // A restore adds a second archive to its repository, so a later step uses this copy with only one.
  await sh(node, "cp -a /mnt/backups/shop /mnt/backups/copy; mv /var/lib/pgraft /var/lib/pgraft.first");
}
