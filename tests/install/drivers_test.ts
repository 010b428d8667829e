/**
 * Keeps the driver table of docs/operate/connect.md true, and follows the guides for PgBouncer and HAProxy. All clients
 * write at once from one application host, through the connection router on that host, while the cluster goes through
 * each kind of failure. The programs in drivers/ keep inserting rows, and log "ok" or the error for each.
 *
 * `docBlock()` returns a code block of the documentation, with its example values replaced. A machine's `run()` throws
 * if any command fails, and its `retry()` repeats a script until it succeeds. The steps share the machines, and run in
 * order.
 *
 * @module
 */
import { assertEquals, assertMatch, assertNotMatch, assertRejects } from "@std/assert";
import { join } from "node:path";
import { present, quoteShellWord } from "../../base/mod.ts";
import { print } from "../kits/base/print.ts";
import { type DocMachine, type DocNetwork, MACHINES_NEED, withMachines } from "../kits/docs/machines.ts";
import { docBlock } from "../kits/docs/mod.ts";
import { canMakeNetworks } from "../kits/nodes/mod.ts";
import { needing } from "../kits/programs.ts";
import { REPOSITORY_ROOT } from "../kits/repository.ts";
import { step } from "../kits/steps.ts";
import { createPackageFolder, runInSourceTree } from "./package_steps.ts";

const JARS = ["postgresql", "HikariCP", "slf4j-api", "slf4j-nop"].map((name) => `/usr/share/java/${name}.jar`);
const PYTHON = "/usr/bin/python3 write.py";
/** The program for each row of the table. */
const PROGRAMS: Readonly<Record<string, string>> = {
  "libpq": "./write-c",
  "psycopg": PYTHON,
  "asyncpg": PYTHON,
  "Django": PYTHON,
  "JDBC with HikariCP": `java -cp ${JARS.join(":")} Write.java`,
  "node-postgres": "node write.cjs",
  "postgres.js": "node write.cjs",
  "pgx": "./write-go",
  "lib/pq": "./write-go",
  "Rails": "ruby write.rb",
  "PHP PDO": "php write.php",
  "pg-boss": "node write.cjs",
};
const BUILD = `
npm install --silent --prefix . pg@8.23.1 postgres@4.4.0 pg-boss@12.45.0
cc -o write-c write.c -lpq
GO111MODULE=off GOPATH=/usr/share/gocode GOCACHE=$PWD/cache go build -o write-go write.go`;
const PGBOUNCER_URL = "postgresql://app@127.0.0.1:6432/app";
const NODE_ADDRESSES = ["10.0.0.1", "10.0.0.2", "10.0.0.3"];
const APP_HOST = "10.0.0.50";

interface Site {
  readonly nodes: readonly [DocMachine, DocMachine, DocMachine];
  readonly app: DocMachine;
  /** Shell lines that set the password, and enter the folder of the programs. */
  readonly prelude: string;
  /** The names of the clients that are writing. */
  readonly clients: string[];
}

const REQUIRED_PROGRAMS = ["cc", "go", "haproxy", "java", "npm", "pgbouncer", "php", "ruby"];
const { name, ignore } = needing(`applications connect with one URL (${MACHINES_NEED})`, ...REQUIRED_PROGRAMS);

Deno.test(name, { ignore: ignore || !canMakeNetworks() }, async (t) => {
  await using folder = await createPackageFolder();
  await runInSourceTree(`cp tests/install/drivers/* ${folder.path}; cd ${folder.path}${BUILD}`);
  await withMachines(async (network) => {
    const site = await createSite(network, folder.path);

    await testRouterInit(t, site);
    await testDrivers(t, site);
    await testPgBouncer(t, site);
    await testHaproxy(t, site);
    await testFailures(t, site);
  });
});

/**
 * `pgraft router init` turns a token from the cluster into the configuration of a standalone router. These steps leave
 * that router running on the application's host.
 */
async function testRouterInit(t: Deno.TestContext, { nodes: [node], app }: Site): Promise<void> {
  await step(t, "router init refuses a revoked token", async () => {
    const revoked = await createRouterToken(node, "old");
    await node.run("pgraft ctl token revoke old --yes");

    await assertRejects(() => initRouter(app, revoked), Error, "was revoked or is unknown. To get a new one");
  });

  const token = await createRouterToken(node, "web");

  await step(t, "router init does not send a token to a cluster with another CA", async () => {
    await assertRejects(() => initRouter(app, withWrongFingerprint(token)), Error, "was not sent");
  });

  await step(t, "router init refuses a truncated token", async () => {
    // The length is arbitrary.
    const truncated = token.slice(0, 40);

    await assertRejects(() => initRouter(app, truncated), Error, "Invalid router token");
  });

  await step(t, "those refusals have left no files", async () => {
    await app.run("test ! -e /etc/router");
  });

  await step(t, "router init prints the command that admits its host, if no pg_hba rule does", async () => {
    // Neither rule admits the host 10.0.0.50: the first ends at 10.0.0.15, and the second is only for replication.
    await node.run("pgraft ctl config set hba.clients1='hostssl all all 10.0.0.0/28 scram-sha-256'");
    await node.run("pgraft ctl config hba add barman 'hostssl replication barman all scram-sha-256'");

    const output = await initRouter(app, token);

    // The printed command must work, and the later steps rely on its rule.
    await node.run(present(/pgraft ctl config hba add .*/.exec(output)?.[0], "the missing rule"));
  });

  await step(t, "router init only warns about a node whose API is unreachable", async () => {
    await app.run(`nft add table ip blocked; nft add chain ip blocked out '{ type filter hook output priority 0; }'
    nft add rule ip blocked out ip daddr 10.0.0.3 tcp dport 8008 reject with tcp reset`);

    const output = await initRouter(app, token);

    assertMatch(output, /Warning: .*10\.0\.0\.3:8008/);
    await app.run("nft delete table ip blocked");
  });

  await step(t, "router init prints the start command without a warning if all is well", async () => {
    const output = await initRouter(app, token);

    assertNotMatch(output, /Warning/);
    const startCommand = present(/\(cd [^]*\)/.exec(output)?.[0], "the start command");
    await app.run(`${startCommand} >> /run/pgraft.log 2>&1 &`);
  });

  await step(t, "the router's token can only route, and does not expire", async () => {
    const { tokens: [listed] } = JSON.parse(await node.run("pgraft ctl token list --json"));

    assertEquals(listed.permission, "route");
    assertEquals(listed.expires_at_ms, null);
  });

  await step(t, "the router's configuration holds no private key", async () => {
    assertEquals(await app.run("ls /etc/router"), "ca.crt\ncluster.env\ntoken");
    assertEquals(await app.run("grep -rl PRIVATE /etc/router || true"), "");
  });
}

/** Leaves a client of each driver writing. */
async function testDrivers(t: Deno.TestContext, site: Site): Promise<void> {
  await step(t, "every driver writes with the URL or settings in the table", async () => {
    await query(site, "create table writes (client text, at timestamptz default clock_timestamp())");

    for (const [name, program] of Object.entries(PROGRAMS)) await startClient(site, name, program, targetOf(name));

    const errors = await untilAllWrite(site);
    assertEquals(errors, "");
  });

  await step(t, "every session uses TLS from the router to PostgreSQL", async () => {
    const sql = "select bool_and(ssl) from pg_stat_ssl join pg_stat_activity using (pid) where usename = 'app'";

    assertEquals(await query(site, sql), "t");
  });

  await step(t, "drivers that support several hosts accept the URL from ctl dsn", async () => {
    await assertAcceptPrintedUrl(site, ["libpq", "psycopg", "JDBC with HikariCP", "pgx"]);
  });
}

/** Leaves one more client writing, through PgBouncer. */
async function testPgBouncer(t: Deno.TestContext, site: Site): Promise<void> {
  const { nodes: [node], app } = site;

  await step(t, "PgBouncer accepts clients with the guide's configuration", async () => {
    // These create PgBouncer's role and write its two files.
    await node.run(docBlock("docs/operate/pooling.md#role") + docBlock("docs/operate/pooling.md#config"));
    for (const file of ["pgbouncer.ini", "userlist.txt"]) {
      const text = await node.run(`cat ${file}`);
      await app.run(`echo ${quoteShellWord(text)} > /etc/pgbouncer/${file}`);
    }
    await app.run("echo 'unix_socket_dir =' >> /etc/pgbouncer/pgbouncer.ini");

    await app.run("ulimit -n 4096; setsid pgbouncer -u postgres /etc/pgbouncer/pgbouncer.ini > pooler.out 2>&1 &");

    await query(site, "select", PGBOUNCER_URL);
    await startClient(site, "PgBouncer", "./write-c", PGBOUNCER_URL);
  });

  await step(t, "PgBouncer follows a password change", async () => {
    const logInWith = (password: string): Promise<string> =>
      app.run(`psql postgresql://other:${password}@127.0.0.1:6432/app -c select`);
    await node.run(`pgraft ctl sql query "create user other password 'old'"`);
    await logInWith("old");

    await node.run(`pgraft ctl sql query "alter user other password 'new'"`);

    await assertRejects(() => logInWith("old"), Error, "authentication failed");
    await logInWith("new");
  });
}

/** The "public host" is the address of a load balancer. This leaves one more client writing, through HAProxy. */
async function testHaproxy(t: Deno.TestContext, site: Site): Promise<void> {
  const { nodes: [node], app } = site;
  const publicUrl = `postgresql://app@${APP_HOST}:7432/app?sslmode=verify-full&sslrootcert=/etc/pgraft/ca.crt`;

  await step(t, "a public host that the cluster's CA may not certify is rejected", async () => {
    await assertRejects(() => node.run("pgraft ctl config set router.public_host=10.9.0.1"), Error, "not permitted");
  });

  await step(t, "a malformed public host is rejected", async () => {
    await assertRejects(() => node.run("pgraft ctl config set router.public_host=db-.example.com"), Error, "host name");
  });

  await step(t, "ctl dsn prints the public host once it is set", async () => {
    // This sets router.public_host, and runs `ctl dsn`.
    const output = await node.run(docBlock("docs/operate/connect.md#public-host", { "10.0.0.100": APP_HOST }));

    assertEquals(/postgresql:\S+/.exec(output)?.[0], publicUrl);
  });

  await step(t, "every node's certificate is valid for the public host", async () => {
    for (const address of NODE_ADDRESSES) await query(site, "select", `${publicUrl}&hostaddr=${address}`);
  });

  await step(t, "HAProxy accepts clients with the guide's configuration", async () => {
    const config = docBlock("docs/operate/router.md#haproxy", { "10.0.0.100": APP_HOST });

    await app.run(`echo ${quoteShellWord(config)} > haproxy.cfg; haproxy -D -f haproxy.cfg`);

    await query(site, "select", publicUrl);
    await startClient(site, "HAProxy", "./write-c", publicUrl);
  });

  await step(t, "drivers accept the URL from ctl dsn with the public host", async () => {
    const drivers = ["psycopg", "asyncpg", "JDBC with HikariCP", "node-postgres", "pgx", "lib/pq", "Rails"];

    await assertAcceptPrintedUrl(site, drivers);
  });
}

/** `disruptPrimary()` fails unless every client writes again after the given command. */
async function testFailures(t: Deno.TestContext, site: Site): Promise<void> {
  await step(t, "no client sees an error during a switchover", async () => {
    const errors = await disruptPrimary(site, "pgraft ctl switchover --yes");

    assertEquals(errors, "");
  });

  // These 1,000 clients each write one row once /run/go exists.
  await startIdleClients(site);

  await step(t, "all clients recover from a crash of the primary", async () => {
    await disruptPrimary(site, "kill -9 $(head -1 /var/lib/pgraft/pg/postmaster.pid)");
  });

  await step(t, "PgBouncer's idle clients have stayed connected through that crash", async () => {
    const result = await site.app.retry("touch /run/go; grep -v connected /run/idle.log");

    assertEquals(result, "1000 rows");
  });

  await step(t, "all clients recover from the loss of the primary's machine", async () => {
    await disruptPrimary(site, "ip link set eth0 down");
  });

  await step(t, "every acknowledged row is present", async () => {
    for (const client of site.clients) {
      const acknowledged = await site.app.run(`grep -c ^ok ${logOf(client)}`);
      // The table may have more rows: the client is still writing, and a failure can swallow an acknowledgment.
      const hasAll = await query(site, `select count(*) >= ${acknowledged} from writes where client = '${client}'`);
      assertEquals(hasAll, "t", client);
    }
  });
}

/** Reads a driver's URL or settings from the table. */
function targetOf(name: string): string {
  const guide = Deno.readTextFileSync(join(REPOSITORY_ROOT, "docs/operate/connect.md"));
  return present(new RegExp(`^\\| ${name} +\\| \`(.*?)\``, "m").exec(guide)?.[1], `the row of ${name}`);
}

function logOf(name: string): string {
  return `/run/home/${name.replaceAll(/\W/g, "_")}.log`;
}

function query({ app, prelude }: Site, sql: string, url = targetOf("libpq")): Promise<string> {
  return app.retry(`${prelude}psql ${quoteShellWord(url)} -Atc ${quoteShellWord(sql)}`);
}

async function startClient(site: Site, name: string, program: string, target: string): Promise<void> {
  await site.app.run(`${site.prelude}setsid ${program} '${name}' ${quoteShellWord(target)} > ${logOf(name)} 2>&1 &`);
  site.clients.push(name);
}

/** Waits until every client has written more than two further rows, and returns all errors so far. */
async function untilAllWrite({ app, clients }: Site): Promise<string> {
  const logs = clients.map(logOf).join(" ");
  await app.run(`for log in ${logs}; do grep -c ^ok $log > $log.count || true; done`);
  await app.retry(`for log in ${logs}; do
    test $(grep -c ^ok $log) -gt $(($(cat $log.count) + 2)) || { tail -v $log; exit 1; }
  done`);
  return await app.run(`grep -v ^ok ${logs} || true`);
}

/** Returns each client's longest pause between two writes after the timestamp `since`, in seconds. */
function longestPauses(site: Site, since: string): Promise<string> {
  return query(
    site,
    `select client, round(max(pause), 1) from (
      select client, extract(epoch from at - lag(at) over (partition by client order by at)) as pause
      from writes where at > '${since}' and client <> 'idle') as pauses group by 1 order by 2`,
  );
}

/** Runs `script` on the primary's machine, and waits until all clients write again. Returns their errors so far. */
async function disruptPrimary(site: Site, script: string): Promise<string> {
  await site.nodes[0].retry("pgraft ctl status | grep 'Survives the loss of one'");
  const row = await query(site, "select inet_server_addr(), now() - interval '1s'");
  const [primaryAddress = "", since = ""] = row.split("|");
  const primary = present(site.nodes[NODE_ADDRESSES.indexOf(primaryAddress)], "the primary");

  await primary.run(script);
  const errors = await untilAllWrite(site);

  print(`${await longestPauses(site, since)}\n${errors}`);
  return errors;
}

/** Forms a cluster of three nodes, and adds the application's host. */
async function createSite({ add }: DocNetwork, folder: string): Promise<Site> {
  const nodes = [await add("10.0.0.1"), await add("10.0.0.2"), await add("10.0.0.3")] as const;
  const [first, ...others] = nodes;
  const start = "systemctl enable --now pgraft";
  const printed = await first.run(`pgraft init --yes --address 10.0.0.1 --allow 10.0.0.0/24; ${start}`);
  const tokens = printed.match(/pgraft_join_\S+/g);
  await Promise.all(others.map((node, index) => node.run(`pgraft init --yes --join ${tokens?.[index]}; ${start}`)));
  await first.retry("pgraft ctl status | grep 'Survives the loss of one'");

  const password = await first.run("cat /etc/pgraft/first_user.password");
  const prelude = `export PGPASSWORD='${password}'; unset PGUSER PGCONNECT_TIMEOUT; cd ${folder}\n`;
  return { nodes, app: await add(APP_HOST), prelude, clients: [] };
}

async function createRouterToken(node: DocMachine, name: string): Promise<string> {
  const printed = await node.run(`pgraft ctl token router ${name} --json 2> /dev/null`);
  return JSON.parse(printed).token;
}

/** Writes a router's configuration to /etc/router, and returns the output, which says how to start it. */
function initRouter(app: DocMachine, token: string): Promise<string> {
  return app.run(`echo ${token} | pgraft router init --dir /etc/router`);
}

/** Replaces the fingerprint by which a router token identifies the cluster's CA: a SHA-256 in 43 characters. */
function withWrongFingerprint(token: string): string {
  return token.replace(/\.[\w-]{43}@/, `.${"A".repeat(43)}@`);
}

/** Asserts that each driver's first write succeeds with the URL that `ctl dsn` prints. */
async function assertAcceptPrintedUrl(
  { nodes: [node], app, prelude }: Site,
  drivers: readonly string[],
): Promise<void> {
  await app.run(`echo '${await node.run("cat /etc/pgraft/ca.crt")}' > /etc/pgraft/ca.crt`);
  const dsnAs = (format: string): Promise<string> => node.run(`pgraft ctl dsn -U app --format ${format} 2> /dev/null`);
  const [url, jdbcUrl] = await Promise.all([dsnAs("url"), dsnAs("jdbc")]);

  for (const driver of drivers) {
    const command = `${PROGRAMS[driver]} '${driver}' '${driver.startsWith("JDBC") ? jdbcUrl : url}'`;
    const firstLine = await app.run(`${prelude}coproc { exec ${command} 2>&1; }; head -1 <&$COPROC; kill $! || true`);
    assertEquals(firstLine, "ok", driver);
  }
}

/** Opens 1,000 idle connections to PgBouncer. Each writes a row when /run/go appears, and /run/idle.log counts them. */
async function startIdleClients({ app, prelude }: Site): Promise<void> {
  await app.run(`${prelude}ulimit -n 4096
    setsid /usr/bin/python3 idle_clients.py ${PGBOUNCER_URL} /run/go > /run/idle.log 2>&1 &`);
  assertEquals(await app.retry("grep . /run/idle.log"), "connected");
}
