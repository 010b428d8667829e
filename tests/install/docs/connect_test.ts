/**
 * Runs the examples of the connection guide and of the extension commands, on three nodes created by `pgraft init`.
 * Needs Debian's libpostgresql-jdbc-java and default-jdk-headless.
 *
 * @module
 */
import { assert, assertEquals, assertMatch, assertNotMatch } from "@std/assert";
import { join } from "node:path";
import { docBlock } from "../../kits/docs/mod.ts";
import { type InitMachine, type InitShell, joinTokensIn, openInitShell } from "../../kits/nodes/init_kit.ts";
import { type ManagedProcess, until } from "../../kits/nodes/mod.ts";
import { makeInstallation } from "../../kits/postgres/installation.ts";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";
import { openTerminal } from "../../kits/terminal/mod.ts";

const REQUIRED_BY_PGRAFT = /pgraft requires it/;

const WAIT_MS = 120_000;

const AS_SHOP = "export PGPASSWORD=$(cat shop.password)\n";
/** Counts the sessions that are in `pg_sleep()`. */
const COUNT_SLEEPERS =
  `pgraft ctl sql query "select 'count', count(*) from pg_stat_activity where wait_event = 'PgSleep'"`;

interface Cluster {
  readonly one: InitMachine;
  readonly two: InitMachine;
  readonly firstNode: ManagedProcess;
  /** The following functions run on the second machine, a standby. `code` is the expected exit code. */
  run(script: string, code?: number): Promise<string>;
  ctl(args: string, code?: number): Promise<string>;
  eventually(script: string, pattern: RegExp): Promise<void>;
}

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

  const tokens = joinTokensIn(
    await run(`pgraft init ${one.flags} --raft-election-timeout 5s --postgresql-superuser boss`),
  );
  const firstNode = serve(one);
  await eventually(`pgraft ctl --config ${one.config} sql query 'select 7'`, /7/);

  const binDir = await makeInstallation(join(root, "other"));
  await run("find other -name 'cube.control' -delete -o -name _int.so -delete");

  await run(`pgraft init --join ${tokens[0]} ${two.flags}`);
  serve(two);
  await run(`pgraft init --join ${tokens[1]} ${three.flags} --postgresql-bin-dir ${binDir}`);
  serve(three);
  await eventually("pgraft ctl status", / {2}streaming[^]* {2}streaming/);

  return { one, two, firstNode, run, ctl, eventually };
}

Deno.test("the connection and extension examples work on a cluster created by init", async (t) => {
  await using shell = await openInitShell();
  const { root } = shell;
  const { one, two, firstNode, run, ctl, eventually } = await startCluster(shell);

  await t.step("ctl sql on a standby runs as the superuser on the primary, but not for a remote token", async () => {
    assertMatch(await ctl("dsn"), /user=app dbname=app sslmode=verify-full/);
    await run(docBlock("docs/operate/connect.md#create"));

    // A rule that an earlier one shadows is flagged, and the guide's rules are not.
    assertMatch(
      await ctl("config hba add late 'hostssl shop shop all reject' 2>&1"),
      /never applies.*--before clients1/,
    );
    await ctl("config hba remove late --yes");
    const rules = await run(docBlock("docs/operate/connect.md#rules", { "10.0.0.0/24": "127.0.0.0/8" }));
    assertNotMatch(rules + await ctl("health doctor || true"), /never applies/);

    assertMatch(await run(docBlock("docs/operate/connect.md#query")), /count \n-+\n +0/);
    assertMatch(await ctl("sql query 'select user, pg_is_in_recovery()'"), /boss +f/);

    // Large amounts of data pass in both directions.
    await ctl("sql query -d shop 'create table notes (body text)'");
    const copied = await run(
      `seq 1000000 > rows; pgraft ctl sql -d shop -- -qc '\\copy notes from rows' -c '\\copy notes to back' -c 'drop table notes'
       cmp rows back; stat -c %a ${two.directory}/data/run/sql`,
    );
    assertEquals(copied.trim(), "700");

    // Even an administrator's token gets no local login.
    await run("umask 077; pgraft ctl token create all --permission administer -q > token");
    const curlWithToken = `curl -s --cacert ${two.directory}/ca.crt -H "Authorization: Bearer $(cat token)"`;
    assertMatch(await run(`${curlWithToken} https://${two.api}/v1/local-login`), /"socket": ?null/);
    const remote = `--api ${two.api} --ca-file ${two.directory}/ca.crt --token-file token`;
    assertMatch(await ctl(`${remote} sql query -U boss 'select 1'`, 1), /Could not connect to \S+ as user/);
  });

  await t.step("Ctrl-C cancels a statement in psql, and a long statement does not time out", async () => {
    await using terminal = await openTerminal("pgraft ctl sql -- -X; echo ended $?", {
      directory: root,
      env: { PGRAFT_CONFIG: two.config },
    });
    await terminal.shows(/postgres=#$/);
    await terminal.type("select pg_sleep(1000); ", "Enter");
    await eventually(COUNT_SLEEPERS, /count +1/);

    // This is longer than the idle timeout of a download.
    assertMatch(await ctl("sql query \"select pg_sleep(32), 'awake'\""), /awake/);

    await terminal.type("C-c");
    await terminal.shows(/canceling statement due to user request *\npostgres=#$/);
    await terminal.type("\\q", "Enter");
    await terminal.shows(/ended 0/);
  });

  await t.step("an extension is added only if all nodes have it, along with its preload library", async () => {
    assertMatch(await ctl("database extension add earthdistance", 1), /cube .* missing on node ?\d/i);
    assertMatch(await ctl("database extension add intarray", 1), /intarray .* missing on node ?\d/i);
    assertMatch(await ctl("database extension add pg_trmg", 1), /did you mean pg_trgm/);
    assertMatch(await ctl("database extension add pg_trgm -d ap", 1), /did you mean app/);

    await run(docBlock("docs/operate/extensions.md#add"));
    assertMatch(await run(docBlock("docs/operate/extensions.md#list")), /pg_trgm +1[^]*\ncube +- +\S+ +node ?\d/i);

    // --preload appends to the libraries that are already configured.
    await ctl("config set shared_preload_libraries=auto_explain");
    assertMatch(await ctl("database extension add pg_prewarm --preload", 2), /will be set to auto_explain,pg_prewarm/);
    assertMatch(await run(docBlock("docs/operate/extensions.md#preload")), /pg_prewarm is ready/);
    for (const id of [1, 2, 3]) {
      assertMatch(await ctl(`sql query -m ${id} 'show shared_preload_libraries'`), /auto_explain,pg_prewarm/);
    }
    assertMatch(await ctl("database extension add pg_prewarm --preload -d shop"), /is ready/);
    await run(docBlock("docs/operate/extensions.md#update"));

    // A drop names the objects that depend on the extension.
    await ctl(
      "sql query -d app 'create table t (a text); create index fuzzy on public.t using gin (a public.gin_trgm_ops)'",
    );
    assertMatch(await ctl("database extension drop pg_trgm -d app --yes", 1), /used by: index public.fuzzy\. /);
    await ctl("sql query -d app 'drop table t'");
    await run(docBlock("docs/operate/extensions.md#drop"));
    assertMatch(await ctl("database extension drop pg_trgm -d app --yes", 1), /Could not find installed extension/);
  });

  await t.step(
    "every connection string works while its first host, the former primary, is frozen or down",
    async () => {
      assertMatch(await run(AS_SHOP + docBlock("docs/operate/connect.md#read")), /\n [tf]\n/);

      if (!(await ctl("leader")).includes("Primary: node1")) await ctl("switchover 1 --yes");
      firstNode.signal("SIGSTOP");
      await eventually("pgraft ctl leader", /Primary: node[23]/);
      assertMatch(await run(docBlock("docs/operate/connect.md#psql")), /shop[^]*shop/);

      firstNode.signal("SIGKILL");
      await firstNode.ended;
      await run(`pgraft stop --postgres --config ${one.config}`);
      await eventually("pgraft ctl sql query 'select pg_is_in_recovery()'", /\nf/);
      assertMatch(await ctl("database extension add pg_trgm", 1), /Could not check the extension files on every node/);

      assertMatch(await run(docBlock("docs/operate/connect.md#dsn")), new RegExp(`port=${one.routerPort},\\d+,\\d+ `));
      assertMatch(await run(docBlock("docs/operate/connect.md#psql")), /shop[^]*shop/);

      // The same holds for the environment file, Node.js and JDBC.
      await run(docBlock("docs/operate/connect.md#env"));
      assertMatch(
        await run("set -a; . ./.env; psql -Atc 'select user'; psql $DATABASE_URL -Atc 'select user'"),
        /^shop\nshop/,
      );

      await Deno.writeTextFile(join(root, "app.mjs"), docBlock("docs/operate/connect.md#node"));
      const config = join(REPOSITORY_ROOT, "deno.json");
      assertMatch(await run(`${Deno.execPath()} run -A --config ${config} --env-file=.env app.mjs`), /"shop"/);

      await Deno.writeTextFile(
        join(root, "App.java"),
        `class App { public static void main(String[] args) throws Exception { ${
          docBlock("docs/operate/connect.md#jdbc")
        } } }`,
      );
      const java =
        "JDBC_URL=$(pgraft ctl dsn -U shop -d shop --format jdbc) java -cp /usr/share/java/postgresql.jar App.java";
      assertMatch(await run(AS_SHOP + java), /^shop/);
    },
  );

  await t.step("dropping a user or a database reports what blocks it", async () => {
    await run(`${AS_SHOP}for db in shop postgres; do
      psql "$(pgraft ctl dsn -U shop -d $db)" -c 'select pg_sleep(1000)' > /dev/null 2>&1 & done`);
    await eventually(COUNT_SLEEPERS, /count +2/);

    const refusals = [
      ["database user drop shpo", /did you mean shop/],
      ["database user drop shop", /owns or has privileges on: database shop\. .*reassign owned/],
      ["database user drop boss", REQUIRED_BY_PGRAFT],
      ["database drop postgres", REQUIRED_BY_PGRAFT],
      ["database drop shop", /open sessions: 1 for user shop in database shop.*--terminate-sessions/],
    ] as const;
    for (const [line, expectedError] of refusals) assertMatch(await ctl(`${line} --yes`, 1), expectedError);

    assertMatch(
      await ctl("database drop shop --terminate-sessions", 2),
      /use --yes[^]*kB, owned by shop[^]*sessions .* will be terminated/,
    );
    await ctl("database drop shop --terminate-sessions --yes");

    await ctl("database create shop");
    assertMatch(await run(docBlock("docs/operate/connect.md#drop")), /nothing was changed[^]*Dropped user shop/);
    await eventually(COUNT_SLEEPERS, /count +0/);
    assert(!(await run("pgraft ctl database user list; pgraft ctl database list")).includes("shop"));
  });
});
