/**
 * Runs the examples of the connection guide and of the extension commands, on three nodes created by `pgraft init`. The
 * superuser is called `boss`. `docBlock()` returns a code block of the documentation, with its example values replaced.
 * Needs Debian's libpostgresql-jdbc-java and default-jdk-headless.
 *
 * The steps share the cluster, and run in order. An early one creates the user and the database `shop`, and the last
 * ones drop them. From the group on connection strings on, node 1 is down.
 *
 * @module
 */
import { assertEquals, assertMatch, assertNotMatch } from "@std/assert";
import { join } from "node:path";
import { docBlock } from "../../kits/docs/mod.ts";
import { type InitMachine, type InitShell, joinTokensIn, openInitShell } from "../../kits/nodes/init_kit.ts";
import { type ManagedProcess, until } from "../../kits/nodes/mod.ts";
import { makeInstallation } from "../../kits/postgres/installation.ts";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";
import { openTerminal } from "../../kits/terminal/mod.ts";

const WAIT_MS = 120_000;

/** Exit codes of `pgraft ctl`. */
const FAILS = 1;
const NEEDS_CONFIRMATION = 2;

const AS_SHOP = "export PGPASSWORD=$(cat shop.password)\n";
/** Counts the sessions that are in `pg_sleep()`. */
const COUNT_SLEEPERS =
  `pgraft ctl sql query "select 'count', count(*) from pg_stat_activity where wait_event = 'PgSleep'"`;

/** Its functions run commands on the second node's machine, in `root`, and assert their exit code, by default 0. */
interface Cluster {
  readonly root: string;
  readonly one: InitMachine;
  readonly two: InitMachine;
  readonly firstNode: ManagedProcess;
  run(script: string, code?: number): Promise<string>;
  ctl(args: string, code?: number): Promise<string>;
  /** Repeats a script until its output matches. */
  eventually(script: string, pattern: RegExp): Promise<void>;
}

async function testGettingStarted(t: Deno.TestContext, { run, ctl }: Cluster): Promise<void> {
  await t.step("ctl dsn names the first user, and verifies the server", async () => {
    // `pgraft init` has created this user and this database.
    assertMatch(await ctl("dsn"), /user=app dbname=app sslmode=verify-full/);
  });

  await t.step("the guide creates the user and the database shop", async () => {
    // This saves the password in the file shop.password.
    await run(docBlock("docs/operate/connect.md#create"));
  });

  await t.step("a pg_hba rule that an earlier one shadows is flagged", async () => {
    // `pgraft init` has written the rule clients1, which admits every user from any address.
    const output = await ctl("config hba add late 'hostssl shop shop all reject' 2>&1");

    assertMatch(output, /never applies.*--before clients1/);
    await ctl("config hba remove late --yes");
  });

  await t.step("the guide's pg_hba rules are not flagged", async () => {
    // This narrows the default rule to one network, and adds a rule for `shop`.
    const output = await run(docBlock("docs/operate/connect.md#rules", { "10.0.0.0/24": "127.0.0.0/8" }));

    assertNotMatch(output, /never applies/);
    assertNotMatch(await ctl("health doctor || true"), /never applies/);
  });
}

/** The second node is a standby. */
async function testCtlSql(t: Deno.TestContext, { root, two, run, ctl, eventually }: Cluster): Promise<void> {
  await t.step("reads statements from an argument or a pipe", async () => {
    // This runs a checkpoint, and pipes in a query that counts the prepared transactions.
    const output = await run(docBlock("docs/operate/connect.md#query"));

    assertMatch(output, /count \n-+\n +0/);
  });

  await t.step("on a standby runs as the superuser on the primary", async () => {
    assertMatch(await ctl("sql query 'select user, pg_is_in_recovery()'"), /boss +f/);
  });

  await t.step("passes a million rows in both directions", async () => {
    await ctl("sql query -d shop 'create table notes (body text)'");
    await run("seq 1000000 > rows");

    await ctl("sql -d shop -- -qc '\\copy notes from rows' -c '\\copy notes to back' -c 'drop table notes'");

    await run("cmp rows back");
  });

  await t.step("uses a socket directory that only its owner can enter", async () => {
    const mode = await run(`stat -c %a ${two.directory}/data/run/sql`);

    assertEquals(mode.trim(), "700");
  });

  await t.step("gives no superuser login to a remote client, even with an administrator's token", async () => {
    await run("umask 077; pgraft ctl token create all --permission administer -q > token");
    const curlWithToken = `curl -s --cacert ${two.directory}/ca.crt -H "Authorization: Bearer $(cat token)"`;
    const remoteFlags = `--api ${two.api} --ca-file ${two.directory}/ca.crt --token-file token`;

    const offeredLogin = await run(`${curlWithToken} https://${two.api}/v1/local-login`);
    const error = await ctl(`${remoteFlags} sql query -U boss 'select 1'`, FAILS);

    assertMatch(offeredLogin, /"socket": ?null/);
    assertMatch(error, /Could not connect to \S+ as user/);
  });

  // An interactive psql runs a statement that lasts through the next step.
  await using terminal = await openTerminal("pgraft ctl sql -- -X; echo ended $?", {
    directory: root,
    env: { PGRAFT_CONFIG: two.config },
  });
  await terminal.shows(/postgres=#$/);
  await terminal.type("select pg_sleep(1000); ", "Enter");
  await eventually(COUNT_SLEEPERS, /count +1/);

  await t.step("lets a statement run for longer than the idle timeout of a download", async () => {
    // The session reaches the primary as a download between nodes, which times out after 30 s of silence.
    assertMatch(await ctl("sql query \"select pg_sleep(32), 'awake'\""), /awake/);
  });

  await t.step("cancels a statement on Ctrl-C, without ending psql", async () => {
    await terminal.type("C-c");

    await terminal.shows(/canceling statement due to user request *\npostgres=#$/);
    await terminal.type("\\q", "Enter");
    await terminal.shows(/ended 0/);
  });
}

async function testExtensions(t: Deno.TestContext, { run, ctl }: Cluster): Promise<void> {
  await t.step("an extension is refused if a node lacks one that it requires", async () => {
    // earthdistance requires cube, which was deleted from the third node's installation.
    assertMatch(await ctl("database extension add earthdistance", FAILS), /cube .* missing on node ?\d/i);
  });

  await t.step("an extension is refused if a node lacks its library", async () => {
    // Its library, _int.so, was deleted there too.
    assertMatch(await ctl("database extension add intarray", FAILS), /intarray .* missing on node ?\d/i);
  });

  await t.step("a misspelled extension or database gets a suggestion", async () => {
    assertMatch(await ctl("database extension add pg_trmg", FAILS), /did you mean pg_trgm/);
    assertMatch(await ctl("database extension add pg_trgm -d ap", FAILS), /did you mean app/);
  });

  await t.step("the list shows an added extension's version, and which node lacks another", async () => {
    // This adds pg_trgm to the database `app`.
    await run(docBlock("docs/operate/extensions.md#add"));

    const list = await run(docBlock("docs/operate/extensions.md#list"));

    // pg_trgm has a version 1.x. cube is not installed, and its last column names the node that lacks it.
    assertMatch(list, /pg_trgm +1[^]*\ncube +- +\S+ +node ?\d/i);
  });

  await t.step("--preload asks before it changes shared_preload_libraries", async () => {
    await ctl("config set shared_preload_libraries=auto_explain");

    const question = await ctl("database extension add pg_prewarm --preload", NEEDS_CONFIRMATION);

    assertMatch(question, /will be set to auto_explain,pg_prewarm/);
  });

  await t.step("--preload appends the library on every node", async () => {
    // This is the same command with --yes.
    const output = await run(docBlock("docs/operate/extensions.md#preload"));

    assertMatch(output, /pg_prewarm is ready/);
    for (const nodeId of [1, 2, 3]) {
      assertMatch(await ctl(`sql query -m ${nodeId} 'show shared_preload_libraries'`), /auto_explain,pg_prewarm/);
    }
  });

  await t.step("--preload does not ask if the library is loaded already", async () => {
    assertMatch(await ctl("database extension add pg_prewarm --preload -d shop"), /is ready/);
  });

  await t.step("the guide's ALTER EXTENSION UPDATE works", async () => {
    await run(docBlock("docs/operate/extensions.md#update"));
  });

  await t.step("a refused drop names the objects that depend on the extension", async () => {
    await ctl(
      "sql query -d app 'create table t (a text); create index fuzzy on public.t using gin (a public.gin_trgm_ops)'",
    );

    const error = await ctl("database extension drop pg_trgm -d app --yes", FAILS);

    assertMatch(error, /used by: index public.fuzzy\. /);
    await ctl("sql query -d app 'drop table t'");
  });

  await t.step("an unused extension can be dropped, but only once", async () => {
    // This drops pg_trgm from the database `app`.
    await run(docBlock("docs/operate/extensions.md#drop"));

    assertMatch(await ctl("database extension drop pg_trgm -d app --yes", FAILS), /Could not find installed extension/);
  });
}

/** Each connection string lists all nodes, beginning with node 1. These steps freeze that node, and then kill it. */
async function testConnectionStrings(t: Deno.TestContext, cluster: Cluster): Promise<void> {
  const { root, one, firstNode, run, ctl, eventually } = cluster;
  // This runs `select current_user` twice: with the keyword form of the string, and with the URL.
  const psqlWithBothForms = docBlock("docs/operate/connect.md#psql");

  await t.step("the read-only string reaches a server", async () => {
    // This runs `select pg_is_in_recovery()`, which either kind of server may answer.
    const output = await run(AS_SHOP + docBlock("docs/operate/connect.md#read"));

    assertMatch(output, /\n [tf]\n/);
  });

  await t.step("psql connects while the first host, the former primary, is frozen", async () => {
    const isFirstPrimary = (await ctl("leader")).includes("Primary: node1");
    if (!isFirstPrimary) await ctl("switchover 1 --yes");

    firstNode.signal("SIGSTOP");
    await eventually("pgraft ctl leader", /Primary: node[23]/);

    assertMatch(await run(psqlWithBothForms), /shop[^]*shop/);
  });

  firstNode.signal("SIGKILL");
  await firstNode.ended;
  await run(`pgraft stop --postgres --config ${one.config}`);
  await eventually("pgraft ctl sql query 'select pg_is_in_recovery()'", /\nf/);

  await t.step("no extension is added while a node is down", async () => {
    const error = await ctl("database extension add pg_trgm", FAILS);

    assertMatch(error, /Could not check the extension files on every node/);
  });

  await t.step("ctl dsn still lists the node that is down first", async () => {
    const dsn = await run(docBlock("docs/operate/connect.md#dsn"));

    assertMatch(dsn, new RegExp(`port=${one.routerPort},\\d+,\\d+ `));
  });

  await t.step("psql connects while the first host is down", async () => {
    assertMatch(await run(psqlWithBothForms), /shop[^]*shop/);
  });

  await t.step("psql connects with the variables or the URL of an environment file", async () => {
    // This writes the file .env.
    await run(docBlock("docs/operate/connect.md#env"));

    const users = await run("set -a; . ./.env; psql -Atc 'select user'; psql $DATABASE_URL -Atc 'select user'");

    assertMatch(users, /^shop\nshop/);
  });

  await t.step("the postgres.js example connects, and prints its user", async () => {
    await Deno.writeTextFile(join(root, "app.mjs"), docBlock("docs/operate/connect.md#node"));
    const config = join(REPOSITORY_ROOT, "deno.json");

    const output = await run(`${Deno.execPath()} run -A --config ${config} --env-file=.env app.mjs`);

    assertMatch(output, /"shop"/);
  });

  await t.step("the JDBC example connects, and prints its user", async () => {
    const example = docBlock("docs/operate/connect.md#jdbc");
    const program = `class App { public static void main(String[] args) throws Exception { ${example} } }`;
    await Deno.writeTextFile(join(root, "App.java"), program);
    const jdbcUrl = "JDBC_URL=$(pgraft ctl dsn -U shop -d shop --format jdbc)";

    const output = await run(`${AS_SHOP}${jdbcUrl} java -cp /usr/share/java/postgresql.jar App.java`);

    assertMatch(output, /^shop/);
  });
}

async function testDropping(t: Deno.TestContext, { run, ctl, eventually }: Cluster): Promise<void> {
  // The user `shop` keeps one session open in its own database, and one in another.
  await run(`${AS_SHOP}for db in shop postgres; do
      psql "$(pgraft ctl dsn -U shop -d $db)" -c 'select pg_sleep(1000)' > /dev/null 2>&1 & done`);
  await eventually(COUNT_SLEEPERS, /count +2/);

  await t.step("a misspelled user gets a suggestion", async () => {
    assertMatch(await ctl("database user drop shpo --yes", FAILS), /did you mean shop/);
  });

  await t.step("a user who owns a database cannot be dropped", async () => {
    const error = await ctl("database user drop shop --yes", FAILS);

    assertMatch(error, /owns or has privileges on: database shop\. .*reassign owned/);
  });

  await t.step("pgraft's own user and database cannot be dropped", async () => {
    assertMatch(await ctl("database user drop boss --yes", FAILS), /pgraft requires it/);
    assertMatch(await ctl("database drop postgres --yes", FAILS), /pgraft requires it/);
  });

  await t.step("a database with open sessions cannot be dropped", async () => {
    const error = await ctl("database drop shop --yes", FAILS);

    assertMatch(error, /open sessions: 1 for user shop in database shop.*--terminate-sessions/);
  });

  await t.step("--terminate-sessions drops it, after a confirmation", async () => {
    const question = await ctl("database drop shop --terminate-sessions", NEEDS_CONFIRMATION);
    assertMatch(question, /use --yes[^]*kB, owned by shop[^]*sessions .* will be terminated/);

    await ctl("database drop shop --terminate-sessions --yes");
  });

  await t.step("the guide's commands leave nothing of shop, not even a session in another database", async () => {
    await ctl("database create shop");

    // This drops the database, first as a dry run, and then the user.
    const output = await run(docBlock("docs/operate/connect.md#drop"));

    assertMatch(output, /nothing was changed[^]*Dropped user shop/);
    await eventually(COUNT_SLEEPERS, /count +0/);
    assertNotMatch(await run("pgraft ctl database user list; pgraft ctl database list"), /shop/);
  });
}

Deno.test("the connection and extension examples work on a cluster created by init", async (t) => {
  await using shell = await openInitShell();
  const cluster = await startCluster(shell);

  await t.step("getting started", (t) => testGettingStarted(t, cluster));
  await t.step("ctl sql", (t) => testCtlSql(t, cluster));
  await t.step("extensions", (t) => testExtensions(t, cluster));
  await t.step("connection strings", (t) => testConnectionStrings(t, cluster));
  await t.step("dropping users and databases", (t) => testDropping(t, cluster));
});

/** Starts three nodes. The third lacks the extension cube, and the library of intarray. */
async function startCluster(shell: InitShell): Promise<Cluster> {
  const { root, machine, serve } = shell;
  const [one, two, three] = [machine("a"), machine("b"), machine("c")];
  const run = (script: string, code = 0): Promise<string> =>
    shell.run(`export PGRAFT_CONFIG=${two.config}\n${script}`, code);
  const ctl = (args: string, code = 0): Promise<string> => run(`pgraft ctl ${args}`, code);
  const eventually = (script: string, pattern: RegExp): Promise<void> =>
    until(async () => assertMatch(await run(script), pattern), {
      what: script,
      timeoutMs: WAIT_MS,
      longestPauseMs: 2000,
    });

  const printed = await run(`pgraft init ${one.flags} --raft-election-timeout 5s --postgresql-superuser boss`);
  const tokens = joinTokensIn(printed);
  const firstNode = serve(one);
  await eventually(`pgraft ctl --config ${one.config} sql query 'select 7'`, /7/);

  const binDir = await makeInstallation(join(root, "other"));
  await run("find other -name 'cube.control' -delete -o -name _int.so -delete");

  await run(`pgraft init --join ${tokens[0]} ${two.flags}`);
  serve(two);
  await run(`pgraft init --join ${tokens[1]} ${three.flags} --postgresql-bin-dir ${binDir}`);
  serve(three);
  await eventually("pgraft ctl status", / {2}streaming[^]* {2}streaming/);

  return { root, one, two, firstNode, run, ctl, eventually };
}
