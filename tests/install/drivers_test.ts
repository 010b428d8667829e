/**
 * Keeps the driver table of docs/operate/connect.md true, and follows the guides for PgBouncer and HAProxy. All clients
 * write at once from one application host, while the cluster goes through each event of the table.
 *
 * @module
 */
import { assert, assertEquals, assertMatch, assertRejects } from "@std/assert";
import { join } from "node:path";
import { present, quoteShellWord } from "../../base/mod.ts";
import { type DocMachine, type DocNetwork, MACHINES_NEED, withMachines } from "../kits/docs/machines.ts";
import { docBlock } from "../kits/docs/mod.ts";
import { canMakeNetworks } from "../kits/nodes/mod.ts";
import { needing } from "../kits/programs.ts";
import { REPOSITORY_ROOT } from "../kits/repository.ts";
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
const POOLED_URL = "postgresql://app@127.0.0.1:6432/app";
const APP_HOST = "10.0.0.50";

interface Site {
  readonly nodes: readonly [DocMachine, DocMachine, DocMachine];
  readonly app: DocMachine;
  /** Shell lines that set the password, and enter the folder of the programs. */
  readonly prelude: string;
  /** The names of the clients that are writing. */
  readonly clients: string[];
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

/** Waits until every client has written again, and returns all errors so far. */
async function untilAllWrite({ app, clients }: Site): Promise<string> {
  const logs = clients.map(logOf).join(" ");
  await app.run(`for log in ${logs}; do grep -c ^ok $log > $log.count || true; done`);
  await app.retry(`for log in ${logs}; do
    test $(grep -c ^ok $log) -gt $(($(cat $log.count) + 2)) || { tail -v $log; exit 1; }
  done`);
  return await app.run(`grep -v ^ok ${logs} || true`);
}

/** Runs `script` on the primary's machine, prints each client's longest pause, and returns the clients' errors. */
async function injectFault(site: Site, script: string): Promise<string> {
  await site.nodes[0].retry("pgraft ctl status | grep 'Survives the loss of one'");
  const [address = "", since] = (await query(site, "select inet_server_addr(), now() - interval '1s'")).split("|");
  // The nodes are at 10.0.0.1 to 10.0.0.3.
  const primary = present(site.nodes[Number(address.at(-1)) - 1], "the primary");
  await primary.run(script);
  const errors = await untilAllWrite(site);

  const pauses = await query(
    site,
    `select client, round(max(pause), 1) from (
      select client, extract(epoch from at - lag(at) over (partition by client order by at)) as pause
      from writes where at > '${since}' and client <> 'idle') as pauses group by 1 order by 2`,
  );
  await Deno.stdout.write(new TextEncoder().encode(`${pauses}\n${errors}\n`));
  return errors;
}

async function createSite({ add }: DocNetwork, folder: string): Promise<Site> {
  const nodes = [await add("10.0.0.1"), await add("10.0.0.2"), await add("10.0.0.3")] as const;
  const [first, ...others] = nodes;
  const start = "systemctl enable --now pgraft";
  const tokens = (await first.run(`pgraft init --yes --address 10.0.0.1 --allow 10.0.0.0/24; ${start}`))
    .match(/pgraft_join_\S+/g);
  await Promise.all(others.map((node, index) => node.run(`pgraft init --yes --join ${tokens?.[index]}; ${start}`)));
  await first.retry("pgraft ctl status | grep 'Survives the loss of one'");

  const password = await first.run("cat /etc/pgraft/first_user.password");
  const prelude = `export PGPASSWORD='${password}'; unset PGUSER PGCONNECT_TIMEOUT; cd ${folder}\n`;
  return { nodes, app: await add(APP_HOST), prelude, clients: [] };
}

async function setsUpRouter({ nodes: [node], app }: Site): Promise<void> {
  const createToken = async (name: string): Promise<string> =>
    JSON.parse(await node.run(`pgraft ctl token router ${name} --json 2> /dev/null`)).token;
  const init = (token: string): Promise<string> => app.run(`echo ${token} | pgraft router init --dir /etc/router`);

  // Revoked, tampered and truncated tokens are refused, and leave no files.
  const revoked = await createToken("old");
  await node.run("pgraft ctl token revoke old --yes");
  await assertRejects(() => init(revoked), Error, "was revoked or is unknown. To get a new one");
  const token = await createToken("web");
  await assertRejects(() => init(token.replace(/\.[\w-]{43}@/, `.${"A".repeat(43)}@`)), Error, "was not sent");
  await assertRejects(() => init(token.slice(0, 40)), Error, "Invalid router token");
  await app.run("test ! -e /etc/router");

  // With pg_hba rules that exclude this host, init prints the command that admits it.
  await node.run("pgraft ctl config set hba.clients1='hostssl all all 10.0.0.0/28 scram-sha-256'");
  await node.run("pgraft ctl config hba add barman 'hostssl replication barman all scram-sha-256'");
  await node.run(present(/pgraft ctl config hba add .*/.exec(await init(token))?.[0], "the missing rule"));

  // An unreachable node causes only a warning.
  await app.run(`nft add table ip blocked; nft add chain ip blocked out '{ type filter hook output priority 0; }'
    nft add rule ip blocked out ip daddr 10.0.0.3 tcp dport 8008 reject with tcp reset`);
  assertMatch(await init(token), /Warning: .*10\.0\.0\.3:8008/);
  await app.run("nft delete table ip blocked");

  // The token can only route, and the host stores no private key.
  const output = await init(token);
  const [{ permission, expires_at_ms }] = JSON.parse(await node.run("pgraft ctl token list --json")).tokens;
  assertEquals([permission, expires_at_ms], ["route", null]);
  assert(!output.includes("Warning"), output);
  assertEquals(await app.run("grep -rl PRIVATE /etc/router || ls /etc/router"), "ca.crt\ncluster.env\ntoken");

  await app.run(`${/\(cd [^]*\)/.exec(output)?.[0]} >> /run/pgraft.log 2>&1 &`);
}

async function startsDrivers(site: Site): Promise<void> {
  await query(site, "create table writes (client text, at timestamptz default clock_timestamp())");
  for (const [name, program] of Object.entries(PROGRAMS)) await startClient(site, name, program, targetOf(name));
  assertEquals(await untilAllWrite(site), "");

  const encrypted = "select bool_and(ssl) from pg_stat_ssl join pg_stat_activity using (pid) where usename = 'app'";
  assertEquals(await query(site, encrypted), "t");
}

async function startsPgBouncer(site: Site): Promise<void> {
  const { nodes: [node], app } = site;
  await node.run(docBlock("docs/operate/pooling.md#role") + docBlock("docs/operate/pooling.md#config"));
  for (const file of ["pgbouncer.ini", "userlist.txt"]) {
    await app.run(`echo ${quoteShellWord(await node.run(`cat ${file}`))} > /etc/pgbouncer/${file}`);
  }
  await app.run("echo 'unix_socket_dir =' >> /etc/pgbouncer/pgbouncer.ini");
  await app.run("ulimit -n 4096; setsid pgbouncer -u postgres /etc/pgbouncer/pgbouncer.ini > pooler.out 2>&1 &");

  await query(site, "select", POOLED_URL);
  await startClient(site, "PgBouncer", "./write-c", POOLED_URL);

  const logIn = (password: string): Promise<string> =>
    app.run(`psql postgresql://other:${password}@127.0.0.1:6432/app -c select`);
  await node.run(`pgraft ctl sql query "create user other password 'old'"`);
  await logIn("old");
  await node.run(`pgraft ctl sql query "alter user other password 'new'"`);
  await assertRejects(() => logIn("old"), Error, "authentication failed");
  await logIn("new");
}

/** Checks that each driver writes with what `ctl dsn` prints. */
async function acceptPrintedUrl({ nodes: [node], app, prelude }: Site, names: readonly string[]): Promise<void> {
  await app.run(`echo '${await node.run("cat /etc/pgraft/ca.crt")}' > /etc/pgraft/ca.crt`);
  const print = (format: string): Promise<string> => node.run(`pgraft ctl dsn -U app --format ${format} 2> /dev/null`);
  const [url, jdbc] = await Promise.all([print("url"), print("jdbc")]);
  for (const name of names) {
    const command = `${PROGRAMS[name]} '${name}' '${name.startsWith("JDBC") ? jdbc : url}'`;
    assertEquals(
      await app.run(`${prelude}coproc { exec ${command} 2>&1; }; head -1 <&$COPROC; kill $! || true`),
      "ok",
      name,
    );
  }
}

async function startsHaproxy(site: Site): Promise<void> {
  const { nodes, app } = site;
  const [node] = nodes;
  await assertRejects(() => node.run("pgraft ctl config set router.public_host=10.9.0.1"), Error, "not permitted");
  await assertRejects(() => node.run("pgraft ctl config set router.public_host=db-.example.com"), Error, "host name");

  const output = await node.run(docBlock("docs/operate/connect.md#public-host", { "10.0.0.100": APP_HOST }));
  const url = present(/postgresql:\S+/.exec(output)?.[0], "a URL");
  assertEquals(url, `postgresql://app@${APP_HOST}:7432/app?sslmode=verify-full&sslrootcert=/etc/pgraft/ca.crt`);
  for (const id of [1, 2, 3]) await query(site, "select", `${url}&hostaddr=10.0.0.${id}`);

  const config = docBlock("docs/operate/router.md#haproxy", { "10.0.0.100": APP_HOST });
  await app.run(`echo ${quoteShellWord(config)} > haproxy.cfg; haproxy -D -f haproxy.cfg`);
  await query(site, "select", url);
  await startClient(site, "HAProxy", "./write-c", url);
  await acceptPrintedUrl(site, ["psycopg", "asyncpg", "JDBC with HikariCP", "node-postgres", "pgx", "lib/pq", "Rails"]);
}

async function survivesCrash(site: Site): Promise<void> {
  const { app, prelude } = site;
  await app.run(`${prelude}ulimit -n 4096
    setsid /usr/bin/python3 idle_clients.py ${POOLED_URL} /run/go > /run/idle.log 2>&1 &`);
  assertEquals(await app.retry("grep . /run/idle.log"), "connected");

  await injectFault(site, "kill -9 $(head -1 /var/lib/pgraft/pg/postmaster.pid)");
  assertMatch(await app.retry("touch /run/go; grep -v connected /run/idle.log"), /^1000 rows$/);
}

async function keepsRows(site: Site): Promise<void> {
  for (const name of site.clients) {
    const acknowledged = await site.app.run(`grep -c ^ok ${logOf(name)}`);
    assertEquals(await query(site, `select count(*) >= ${acknowledged} from writes where client = '${name}'`), "t");
  }
}

const STEPS: Readonly<Record<string, (site: Site) => Promise<unknown>>> = {
  "router init refuses bad tokens, and reports a missing pg_hba rule and an unreachable node": setsUpRouter,
  "every driver connects as the table describes, with TLS from the router to PostgreSQL": startsDrivers,
  "drivers that support several hosts accept the URL from ctl dsn": (site) =>
    acceptPrintedUrl(site, ["libpq", "psycopg", "JDBC with HikariCP", "pgx"]),
  "PgBouncer follows a password change": startsPgBouncer,
  "the certificates cover the public host, behind HAProxy": startsHaproxy,
  "no client sees an error during a switchover": async (site) =>
    assertEquals(await injectFault(site, "pgraft ctl switchover --yes"), ""),
  "all clients recover from a crash, and 1,000 idle PgBouncer clients stay connected": survivesCrash,
  "all clients recover from the loss of the primary's machine": (site) => injectFault(site, "ip link set eth0 down"),
  "every acknowledged row is present": keepsRows,
};

const { name, ignore } = needing(
  `applications connect with one URL (${MACHINES_NEED})`,
  ...["cc", "go", "haproxy", "java", "npm", "pgbouncer", "php", "ruby"],
);

Deno.test(name, { ignore: ignore || !canMakeNetworks() }, async (t) => {
  await using folder = await createPackageFolder();
  await runInSourceTree(`cp tests/install/drivers/* ${folder.path}; cd ${folder.path}${BUILD}`);
  await withMachines(async (network) => {
    const site = await createSite(network, folder.path);
    for (const [title, step] of Object.entries(STEPS)) {
      if (!await t.step(title, async () => void await step(site))) {
        throw new Error(`Not tried: what follows "${title}"`);
      }
    }
  });
});
