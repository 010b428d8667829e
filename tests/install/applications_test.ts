/**
 * Follows the README and its links on Debian machines with systemd: three nodes, a read replica, and a host without
 * PostgreSQL that runs Miniflux through its router, and pg-boss through PgBouncer.
 *
 * @module
 */
import { assertEquals, assertMatch, assertNotEquals } from "@std/assert";
import { present, quoteShellWord } from "../../base/mod.ts";
import { containerTest, createEngineObject, podman, type TestContainer } from "../kits/containers/mod.ts";
import { docBlock } from "../kits/docs/mod.ts";
import { createPackageFolder, runInSourceTree } from "./package_steps.ts";
import { prepareMachine, retryOnMachine as retry, runOnMachine as sh } from "./systemd_machines.ts";

const CHECK_FAULT_TOLERANCE = "pgraft ctl status | grep 'Survives the loss of one'";
/**
 * Miniflux is only unpacked, because its package would set up a local database. Node.js is the host's, which needs
 * libatomic, because Debian's is too old for pg-boss.
 */
const INSTALL_APPLICATIONS = `
apt-get install -y ./pgraft_*.deb pgbouncer libatomic1 curl
cd /tmp; apt-get download miniflux; dpkg-deb -x miniflux_*.deb /opt/miniflux
test ! -e /usr/lib/postgresql/17/bin/postgres`;
const CATEGORIES = "curl -fsS -m 30 -u admin:password http://127.0.0.1:8080/v1/categories";
const CREATE_CATEGORY = `${CATEGORIES} -d '{"title": "'$(date +%s%N)'"}' && echo >> /tmp/categories`;

interface Site {
  /** The running voters. */
  readonly nodes: Map<string, TestContainer>;
  readonly app: TestContainer;
  boot(hostname: string): Promise<TestContainer>;
}

function anyNode({ nodes }: Site): TestContainer {
  return present([...nodes.values()].at(0), "a node");
}

/** Waits until the cluster tolerates a failure, and returns the primary's name and machine. */
async function settledPrimary(site: Site): Promise<[string, TestContainer]> {
  await retry(anyNode(site), CHECK_FAULT_TOLERANCE);
  const { primary } = JSON.parse(await sh(anyNode(site), "pgraft ctl leader --json"));
  return [primary.name, present(site.nodes.get(primary.name), primary.name)];
}

async function join(site: Site, name: string, block = "README.md#join", flags = ""): Promise<TestContainer> {
  const machine = await site.boot(name);
  const token = /pgraft_join_\S+/.exec(await retry(anyNode(site), "pgraft ctl token join"))?.[0];
  await sh(machine, docBlock(block, { TOKEN: `${token} ${flags}` }));
  await retry(machine, `pgraft ctl status | grep ' ${name} .*streaming'`);
  return machine;
}

/** Waits until Miniflux and pg-boss have each written again. */
async function untilBothWork({ app }: Site): Promise<void> {
  await retry(app, CREATE_CATEGORY);
  const count = "$(grep -c ^ok /tmp/boss.log)";
  const before = await sh(app, `echo ${count}`);
  await retry(app, `tail -3 /tmp/boss.log; test ${count} -gt ${Number(before) + 1}`);
}

async function formsCluster(site: Site): Promise<void> {
  const first = await site.boot("db1");
  await sh(first, docBlock("README.md#first", { "10.0.0.1": await first.address() }));
  site.nodes.set("db1", first);
  for (const name of ["db2", "db3"]) site.nodes.set(name, await join(site, name));
  await settledPrimary(site);
}

async function startsApplications(site: Site): Promise<void> {
  const { app } = site;
  const node = anyNode(site);
  const token = await sh(node, `exec 2> /dev/null\n${docBlock("docs/operate/connect.md#router-token")}`);
  const commands = `echo ${quoteShellWord(token)} | ${docBlock("docs/operate/connect.md#router-init")}`;
  const printed = present(/postgresql:\S+/.exec(await sh(app, commands))?.[0], "a URL");
  const password = await sh(node, "cat /etc/pgraft/first_user.password");
  const url = printed.replace("USER", `app:${password}`).replace("DATABASE", "app");

  await retry(app, "journalctl -u pgraft-router | tee /dev/stderr | grep router_listening");
  assertNotEquals(await sh(app, "stat -c %u /proc/$(systemctl show pgraft-router --value -p MainPID)"), "0");

  await sh(node, `cd /tmp\n${docBlock("docs/operate/pooling.md#role")}${docBlock("docs/operate/pooling.md#config")}`);
  for (const file of ["/tmp/pgbouncer.ini", "/tmp/userlist.txt"]) {
    await sh(app, `echo ${quoteShellWord(await sh(node, `cat ${file}`))} > ${file}`);
  }
  await sh(app, `cd /tmp\n${docBlock("docs/operate/pooling.md#start")}`);

  await sh(node, "pgraft ctl sql query -d app 'set role app; create table public.writes (client text)'");
  await sh(
    app,
    `export RUN_MIGRATIONS=1 CREATE_ADMIN=1 ADMIN_USERNAME=admin ADMIN_PASSWORD=password
    DATABASE_URL=${url} setsid /opt/miniflux/usr/bin/miniflux > /tmp/miniflux.log 2>&1 &
    setsid ./node write.cjs pg-boss ${url.replace(":7432", ":6432")} > /tmp/boss.log 2>&1 &`,
  );
  await untilBothWork(site);
}

async function survivesSwitchover(site: Site): Promise<void> {
  const [, primary] = await settledPrimary(site);
  await Promise.all([
    // Miniflux keeps writing until the switchover has ended, and any error fails the step.
    sh(primary, "pgraft ctl switchover --yes").finally(() => sh(site.app, "touch /tmp/switched")),
    sh(site.app, `until [ -e /tmp/switched ]; do ${CREATE_CATEGORY} || exit; done`),
  ]);

  await untilBothWork(site);
  assertEquals(await sh(site.app, "grep -v ^ok /tmp/boss.log || true"), "");
}

async function survivesCrash(site: Site): Promise<void> {
  const [, primary] = await settledPrimary(site);
  await sh(primary, "kill -9 $(head -1 /var/lib/pgraft/pg/postmaster.pid)");
  await untilBothWork(site);
}

async function survivesLostMachine(site: Site): Promise<void> {
  const [name, primary] = await settledPrimary(site);
  const network = await podman(
    "inspect",
    "--format={{range $name, $_ := .NetworkSettings.Networks}}{{$name}}{{end}}",
    primary.name,
  );
  // Disconnect first, so that no connection is closed cleanly.
  await podman("network", "disconnect", network, primary.name);
  await primary[Symbol.asyncDispose]();
  site.nodes.delete(name);

  await untilBothWork(site);
  site.nodes.set(name, await join(site, name, "README.md#join", `--replace ${name}`));
}

async function outlivesFirstNodes(site: Site): Promise<void> {
  const firstList = await sh(site.app, "grep ROUTER_API /etc/pgraft-router/cluster.env");

  for (const [name, machine] of [...site.nodes]) {
    if (!firstList.includes(`//${await machine.address()}:`)) continue;
    await settledPrimary(site);
    await sh(machine, "systemctl stop pgraft");
    site.nodes.delete(name);
    await untilBothWork(site);
    site.nodes.set(name, await join(site, name, "README.md#join", `--replace ${name}`));
  }

  await sh(site.app, "systemctl restart pgraft-router");
  await untilBothWork(site);
}

async function keepsWrites(site: Site): Promise<void> {
  const [jobs, categories] = (await sh(site.app, "grep -c ^ok /tmp/boss.log; wc -l < /tmp/categories")).split("\n");
  // Miniflux creates one category itself.
  const sql = `select 'all present' where (select count(*) from public.writes) >= ${jobs}
    and (select count(*) from public.categories) > ${categories}`;
  assertMatch(await sh(anyNode(site), `pgraft ctl sql query -d app "${sql}"`), /all present/);
}

const STEPS: Readonly<Record<string, (site: Site) => Promise<unknown>>> = {
  "three nodes are named after their hosts": formsCluster,
  "two commands set up an unprivileged router, and both applications start": startsApplications,
  "a read replica joins": (site) => join(site, "reports", "docs/operate/read-replicas.md#join"),
  "a switchover causes no application error": survivesSwitchover,
  "both applications recover from a crash of the primary": survivesCrash,
  "both applications recover from the loss of a machine, which is then replaced": survivesLostMachine,
  "the router restarts after every node of its first list has been replaced": outlivesFirstNodes,
  "every acknowledged write is present": keepsWrites,
  "the router's log explains how to replace a revoked token": async (site) => {
    await sh(anyNode(site), "pgraft ctl token revoke web --yes");
    await retry(site.app, "journalctl -u pgraft-router | grep 'revoked.*pgraft ctl token router'");
  },
};

containerTest("Miniflux and pg-boss run on a cluster that follows the README", ["dpkg-deb", "npm"], async (t) => {
  await using packages = await createPackageFolder();
  await runInSourceTree(`${docBlock("docs/releasing.md#deb", { dist: packages.path })}
    cp tests/install/drivers/write.cjs ${packages.path}
    npm install --silent --prefix ${packages.path} pg-boss@12.45.0
    cp "$(node --print process.execPath)" ${packages.path}`);

  await using network = await createEngineObject("network");
  await using cleanup = new AsyncDisposableStack();
  const prepare = (script: string): ReturnType<typeof prepareMachine> =>
    prepareMachine(cleanup, packages.path, async (machine) => void await sh(machine, script));
  const bootNode = await prepare(docBlock("README.md#install"));
  const app = await (await prepare(INSTALL_APPLICATIONS))(network.name, "web");
  const site: Site = { nodes: new Map(), app, boot: (hostname) => bootNode(network.name, hostname) };

  for (const [title, step] of Object.entries(STEPS)) {
    if (await t.step(title, async () => void await step(site))) continue;
    throw new Error(await sh(app, "journalctl -u pgraft-router -u pgbouncer -n 30; tail /tmp/*.log || true"));
  }
});
