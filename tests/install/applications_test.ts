/**
 * Follows the README and its links on Debian machines with systemd, and keeps two real applications writing through
 * each kind of failure. Both run on the host `web`, which has no PostgreSQL, but a connection router that leads to the
 * primary. Miniflux, a feed reader, connects to that router. pg-boss, a job queue, connects through PgBouncer in front
 * of it.
 *
 * `docBlock()` returns a code block of the documentation, with its example values replaced. `sh()` runs a script on a
 * machine, and `retry()` repeats it until it succeeds. The steps share the machines, and run in the order of `STEPS`.
 *
 * @module
 */
import { assertEquals, assertMatch, assertNotEquals } from "@std/assert";
import { present, quoteShellWord } from "../../base/mod.ts";
import { containerTest, createEngineObject, podman, type TestContainer } from "../kits/containers/mod.ts";
import { docBlock } from "../kits/docs/mod.ts";
import { createPackageFolder, runInSourceTree } from "./package_steps.ts";
import { type BootMachine, prepareMachine, retryOnMachine as retry, runOnMachine as sh } from "./systemd_machines.ts";

const CHECK_FAULT_TOLERANCE = "pgraft ctl status | grep 'Survives the loss of one'";
/**
 * Miniflux is only unpacked, because its package would set up a local database. Node.js is the host's, which needs
 * libatomic, because Debian's is too old for pg-boss. The last line checks that no PostgreSQL server came along.
 */
const INSTALL_APPLICATIONS = `
apt-get install -y ./pgraft_*.deb pgbouncer libatomic1 curl
cd /tmp; apt-get download miniflux; dpkg-deb -x miniflux_*.deb /opt/miniflux
test ! -e /usr/lib/postgresql/17/bin/postgres`;

const ROUTER_PORT = 7432;
const PGBOUNCER_PORT = 6432;

const CURL_CATEGORIES = "curl -fsS -m 30 -u admin:password http://127.0.0.1:8080/v1/categories";
/** Makes Miniflux write a row with a unique title, and counts each success as a line in /tmp/categories. */
const WRITE_WITH_MINIFLUX = `${CURL_CATEGORIES} -d '{"title": "'$(date +%s%N)'"}' && echo >> /tmp/categories`;
/** The pg-boss worker writes one row per job, and logs either "ok" or the error. */
const COUNT_FINISHED_JOBS = "grep -c ^ok /tmp/boss.log";

interface Site {
  /** The running voting nodes, by name. */
  readonly nodes: Map<string, TestContainer>;
  readonly app: TestContainer;
  /** Boots a machine that has pgraft and PostgreSQL installed. */
  boot(hostname: string): Promise<TestContainer>;
}

async function formsCluster(site: Site): Promise<void> {
  const first = await site.boot("db1");

  // This runs `pgraft init`, and starts the service.
  await sh(first, docBlock("README.md#first", { "10.0.0.1": await first.address() }));
  site.nodes.set("db1", first);
  for (const name of ["db2", "db3"]) site.nodes.set(name, await join(site, name));

  await settledPrimary(site);
}

async function startsApplications(site: Site): Promise<void> {
  const routerUrl = await startRouter(site);
  await startPgBouncer(site);
  const pooledUrl = routerUrl.replace(`:${ROUTER_PORT}`, `:${PGBOUNCER_PORT}`);
  await sh(anyNode(site), "pgraft ctl sql query -d app 'set role app; create table public.writes (client text)'");

  await sh(
    site.app,
    `export RUN_MIGRATIONS=1 CREATE_ADMIN=1 ADMIN_USERNAME=admin ADMIN_PASSWORD=password
    DATABASE_URL=${routerUrl} setsid /opt/miniflux/usr/bin/miniflux > /tmp/miniflux.log 2>&1 &
    setsid ./node write.cjs pg-boss ${pooledUrl} > /tmp/boss.log 2>&1 &`,
  );

  await untilBothWrite(site);
}

async function runsRouterUnprivileged({ app }: Site): Promise<void> {
  const userId = await sh(app, "stat -c %u /proc/$(systemctl show pgraft-router --value -p MainPID)");

  assertNotEquals(userId, "0");
}

async function addsReadReplica(site: Site): Promise<void> {
  // This block adds `--replica` to the join.
  await join(site, "reports", { block: "docs/operate/read-replicas.md#join" });
}

async function survivesSwitchover(site: Site): Promise<void> {
  const primary = await settledPrimary(site);

  // Miniflux keeps writing until the switchover has ended, and any error fails the step.
  await Promise.all([
    sh(primary.machine, "pgraft ctl switchover --yes").finally(() => sh(site.app, "touch /tmp/switched")),
    sh(site.app, `until [ -e /tmp/switched ]; do ${WRITE_WITH_MINIFLUX} || exit; done`),
  ]);

  await untilBothWrite(site);
  const jobErrors = await sh(site.app, "grep -v ^ok /tmp/boss.log || true");
  assertEquals(jobErrors, "");
}

async function survivesCrash(site: Site): Promise<void> {
  const primary = await settledPrimary(site);

  // The first line of this file is the postmaster's PID.
  await sh(primary.machine, "kill -9 $(head -1 /var/lib/pgraft/pg/postmaster.pid)");

  await untilBothWrite(site);
}

async function survivesLostMachine(site: Site): Promise<void> {
  const primary = await settledPrimary(site);

  await loseMachine(primary.machine);
  site.nodes.delete(primary.name);

  await untilBothWrite(site);
  await replaceNode(site, primary.name);
}

/** `router init` wrote the nodes' addresses into a file. The router must learn of their successors by itself. */
async function outlivesOriginalNodes(site: Site): Promise<void> {
  const configuredApis = await sh(site.app, "grep ROUTER_API /etc/pgraft-router/cluster.env");

  for (const [name, machine] of [...site.nodes]) {
    const isConfigured = configuredApis.includes(`//${await machine.address()}:`);
    if (!isConfigured) continue;
    await settledPrimary(site);
    await sh(machine, "systemctl stop pgraft");
    site.nodes.delete(name);
    await untilBothWrite(site);
    await replaceNode(site, name);
  }
  await sh(site.app, "systemctl restart pgraft-router");

  await untilBothWrite(site);
}

async function keepsWrites(site: Site): Promise<void> {
  const jobs = await sh(site.app, COUNT_FINISHED_JOBS);
  const categories = await sh(site.app, "wc -l < /tmp/categories");

  // Miniflux creates one category itself, so there are more than were counted.
  const sql = `select 'all present' where (select count(*) from public.writes) >= ${jobs}
    and (select count(*) from public.categories) > ${categories}`;
  const result = await sh(anyNode(site), `pgraft ctl sql query -d app "${sql}"`);

  assertMatch(result, /all present/);
}

async function explainsRevokedToken(site: Site): Promise<void> {
  // `web` is the token of the router on the application's host.
  await sh(anyNode(site), "pgraft ctl token revoke web --yes");

  await retry(site.app, "journalctl -u pgraft-router | grep 'revoked.*pgraft ctl token router'");
}

const STEPS = {
  "three nodes form a cluster under their host names": formsCluster,
  "both applications write through the router": startsApplications,
  "the router does not run as root": runsRouterUnprivileged,
  "a read replica joins": addsReadReplica,
  "a switchover causes no application error": survivesSwitchover,
  "both applications recover from a crash of the primary": survivesCrash,
  "both applications recover from the loss of a machine, which is then replaced": survivesLostMachine,
  "the router restarts after every node in its configuration has been replaced": outlivesOriginalNodes,
  "every acknowledged write is present": keepsWrites,
  "the router's log explains how to replace a revoked token": explainsRevokedToken,
};

containerTest("Miniflux and pg-boss run on a cluster that follows the README", ["dpkg-deb", "npm"], async (t) => {
  await using packages = await createPackageFolder();
  await buildPackages(packages.path);
  await using network = await createEngineObject("network");
  await using cleanup = new AsyncDisposableStack();
  const prepareImage = (installScript: string): Promise<BootMachine> =>
    prepareMachine(cleanup, packages.path, async (machine) => void await sh(machine, installScript));
  // This block installs pgraft's package and PostgreSQL.
  const bootNode = await prepareImage(docBlock("README.md#install"));
  const bootApp = await prepareImage(INSTALL_APPLICATIONS);
  const app = await bootApp(network.name, "web");
  const site: Site = { nodes: new Map(), app, boot: (hostname) => bootNode(network.name, hostname) };

  for (const [name, run] of Object.entries(STEPS)) {
    const hasPassed = await t.step(name, () => run(site));
    // The later steps would only time out, so end the test with the logs.
    if (!hasPassed) {
      throw new Error(await sh(app, "journalctl -u pgraft-router -u pgbouncer -n 30; tail /tmp/*.log || true"));
    }
  }
});

function anyNode({ nodes }: Site): TestContainer {
  return present([...nodes.values()].at(0), "a node");
}

/** Waits until the cluster tolerates a failure, and returns its primary. */
async function settledPrimary(site: Site): Promise<{ name: string; machine: TestContainer }> {
  await retry(anyNode(site), CHECK_FAULT_TOLERANCE);
  const { primary: { name } } = JSON.parse(await sh(anyNode(site), "pgraft ctl leader --json"));
  return { name, machine: present(site.nodes.get(name), name) };
}

/** Boots a machine, runs a block with `pgraft init --join` on it, and waits until it streams under its host name. */
async function join(site: Site, name: string, { block = "README.md#join", flags = "" } = {}): Promise<TestContainer> {
  const machine = await site.boot(name);
  const token = /pgraft_join_\S+/.exec(await retry(anyNode(site), "pgraft ctl token join"))?.[0];
  await sh(machine, docBlock(block, { TOKEN: `${token} ${flags}` }));
  await retry(machine, `pgraft ctl status | grep ' ${name} .*streaming'`);
  return machine;
}

/** Replaces a node that is down with a new machine, which has another address. */
async function replaceNode(site: Site, name: string): Promise<void> {
  site.nodes.set(name, await join(site, name, { flags: `--replace ${name}` }));
}

/** Waits until Miniflux and pg-boss have each written again. */
async function untilBothWrite({ app }: Site): Promise<void> {
  await retry(app, WRITE_WITH_MINIFLUX);
  const jobsBefore = Number(await sh(app, `echo $(${COUNT_FINISHED_JOBS})`));
  // One job may have been under way already. The log's tail explains a timeout.
  await retry(app, `tail -3 /tmp/boss.log; test $(${COUNT_FINISHED_JOBS}) -gt ${jobsBefore + 1}`);
}

/** Removes a machine's network first, so that none of its connections is closed cleanly. */
async function loseMachine(machine: TestContainer): Promise<void> {
  const networkFormat = "--format={{range $name, $_ := .NetworkSettings.Networks}}{{$name}}{{end}}";
  const network = await podman("inspect", networkFormat, machine.name);
  await podman("network", "disconnect", network, machine.name);
  await machine[Symbol.asyncDispose]();
}

/** Sets up and starts the router on the application's host, and returns the URL for the user and database `app`. */
async function startRouter(site: Site): Promise<string> {
  const node = anyNode(site);
  // A node creates the token `web`, and `pgraft router init` reads it from its input.
  const token = await sh(node, `exec 2> /dev/null\n${docBlock("docs/operate/connect.md#router-token")}`);
  const printed = await sh(
    site.app,
    `echo ${quoteShellWord(token)} | ${docBlock("docs/operate/connect.md#router-init")}`,
  );
  await retry(site.app, "journalctl -u pgraft-router | tee /dev/stderr | grep router_listening");

  const urlTemplate = present(/postgresql:\S+/.exec(printed)?.[0], "a URL");
  const password = await sh(node, "cat /etc/pgraft/first_user.password");
  return urlTemplate.replace("USER", `app:${password}`).replace("DATABASE", "app");
}

async function startPgBouncer(site: Site): Promise<void> {
  const node = anyNode(site);
  // On a node, these create PgBouncer's role and write its two files.
  await sh(node, `cd /tmp\n${docBlock("docs/operate/pooling.md#role")}${docBlock("docs/operate/pooling.md#config")}`);
  for (const file of ["/tmp/pgbouncer.ini", "/tmp/userlist.txt"]) {
    const text = await sh(node, `cat ${file}`);
    await sh(site.app, `echo ${quoteShellWord(text)} > ${file}`);
  }
  // This installs the files, and restarts PgBouncer.
  await sh(site.app, `cd /tmp\n${docBlock("docs/operate/pooling.md#start")}`);
}

/** Builds pgraft's Debian package in a folder, and adds the pg-boss worker with its Node.js. */
async function buildPackages(folder: string): Promise<void> {
  await runInSourceTree(`${docBlock("docs/releasing.md#deb", { dist: folder })}
    cp tests/install/drivers/write.cjs ${folder}
    npm install --silent --prefix ${folder} pg-boss@12.45.0
    cp "$(node --print process.execPath)" ${folder}`);
}
