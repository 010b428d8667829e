// Steps of settings_test.ts for the everyday commands of `pgraft ctl`, the CLI. They run in order, on three nodes named
// node1 to node3. `runCtl()` asserts that a command succeeds and returns its output; `tryCtl()` lets it fail.

import { assertEquals, assertMatch, assertRejects } from "@std/assert";
import { present } from "../../../base/mod.ts";
import { until } from "../../kits/nodes/mod.ts";
import { ctlSocketOf, runCtl, tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { connectPostgres, type PgCluster, type PgNode } from "../../kits/postgres/mod.ts";
import { type ClusterStep, runSteps } from "../../kits/postgres/scenario_kit.ts";
import { openTerminal, type TestTerminal } from "../../kits/terminal/mod.ts";

/** The exit code for a command that is unusable as given, or lacks a confirmation. */
const EXIT_USAGE = 2;
const TERMINAL_WIDTH = 80;
/** Only a table has columns that are several spaces apart. Other lines may be wrapped by the terminal. */
const TABLE_ROW = /\S {2,}\S/;

/** Asserts what a command prints, that its tables fit a terminal, and that it also has JSON output. */
async function assertShows(cluster: PgCluster, command: string, expected: (primary: PgNode) => RegExp): Promise<void> {
  // ctl asks node 1, which may learn of the cluster's state a moment later than the others.
  await until(async () => {
    const { primary } = await cluster.settled();

    const output = await runCtl(cluster, command);

    assertMatch(output, expected(primary));
    const wideRows = output.split("\n").filter((line) => TABLE_ROW.test(line) && line.length > TERMINAL_WIDTH);
    assertEquals(wideRows, []);
    JSON.parse(await runCtl(cluster, `${command} --output json`));
  }, { what: `${command} shows the settled cluster` });
}

/** The primary's row, and below it one for each standby. The last streams, and has an LSN and two sizes of lag. */
function replicationTreeOf({ id }: PgNode): RegExp {
  const size = String.raw`[\d.]+ k?B`;
  return new RegExp(String.raw`\nnode${id} .*\n\+ node.*\n\+ node.*streaming +node${id} +0/\w+ +${size} +${size}`);
}

const DISPLAY_STEPS: readonly ClusterStep[] = [
  ["ctl status shows the primary with its address", async (cluster) => {
    await assertShows(
      cluster,
      "status",
      ({ id, port }) => new RegExp(`node${id} +127.0.0.1:${port} +primary +running`),
    );
  }],
  ["ctl replication status shows the standbys below the primary", async (cluster) => {
    await assertShows(cluster, "replication status", replicationTreeOf);
  }],
  ["ctl dsn prints the primary's connection string", async (cluster) => {
    await assertShows(cluster, "dsn --role primary", ({ port }) => new RegExp(`^host=127.0.0.1 port=${port}\n$`));
  }],
  ["ctl leader tells the primary from the Raft leader", async (cluster) => {
    await assertShows(cluster, "leader", ({ id }) => new RegExp(`^Primary: node${id}\nRaft leader: node`));
  }],
  ["ctl health prints one word for a healthy cluster", async (cluster) => {
    await assertShows(cluster, "health", () => /^Healthy\n$/);
  }],
  ["ctl config hba list shows the rules", async (cluster) => {
    await assertShows(cluster, "config hba list", () => / scram-sha-256\n/);
  }],
  ["ctl prints CSV with a header and a row for each node", async (cluster) => {
    const csv = await runCtl(cluster, "replication status -o csv");

    assertMatch(csv, /^id,name,.*\n1,node1,.*\n2,.*\n3,.*\n$/);
  }],
];

/** It logs in on node 2, to show that a rule reaches other nodes than the one that ctl talks to. */
async function logInToTemplate1(cluster: PgCluster): Promise<void> {
  const address = present(cluster.hosts()[1], "node 2");
  using _session = await connectPostgres({ address, database: "template1" });
}

/** The second of these steps adds a rule named "closed", and the last one removes it. */
const HBA_STEPS: readonly ClusterStep[] = [
  ["ctl refuses a pg_hba rule with an unknown method", async (cluster) => {
    const { err } = await tryCtl(cluster, "config hba add bad 'host all all all nonsense'");

    assertMatch(err, /nonsense/);
  }],

  ["ctl adds a pg_hba rule before another", async (cluster) => {
    const [firstRule] = JSON.parse(await runCtl(cluster, "config hba list --json")).rules;

    await runCtl(cluster, `config hba add closed 'host template1 all all reject' --before ${firstRule.name}`);

    await until(() => assertRejects(() => logInToTemplate1(cluster), Error, "reject"), { what: "the rule applies" });
  }],

  ["removing a pg_hba rule needs a confirmation", async (cluster) => {
    const { code } = await tryCtl(cluster, "config hba remove closed");

    assertEquals(code, EXIT_USAGE);
  }],

  ["a dry run of the removal needs none", (cluster) => runCtl(cluster, "config hba remove closed --dry-run")],

  ["ctl removes a pg_hba rule with --force", async (cluster) => {
    await runCtl(cluster, "config hba remove closed --force");

    await until(() => logInToTemplate1(cluster), { what: "the rule no longer applies" });
  }],
];

/** `config edit --replace -` reads a whole configuration from its input. The last step restores the original. */
async function runReplaceSteps(t: Deno.TestContext, cluster: PgCluster): Promise<void> {
  const original = await runCtl(cluster, "config export");
  // The export ends with the section of pg_hba rules, so this adds a rule and a parameter.
  const extended = `${original}more = host a b all md5\n[postgresql.parameters]\nDateStyle = ISO, DMY\n`;

  await runSteps(t, cluster, [
    ["ctl refuses to replace the configuration with an empty file", async () => {
      const { code } = await tryCtl(cluster, "config edit --replace - --force", "");

      assertEquals(code, EXIT_USAGE);
    }],

    ["a dry run of a replacement shows the difference", async () => {
      const output = await runCtl(cluster, "config edit --replace - --dry-run", extended);

      assertMatch(output, /\+ datestyle = ISO, DMY/);
    }],

    ["ctl replaces the configuration with a file", async () => {
      const output = await runCtl(cluster, "config edit --replace - --force", extended);

      assertMatch(output, /is applied/);
    }],

    ["replacing the configuration with an earlier export restores it exactly", async () => {
      await runCtl(cluster, "config edit --replace - --force", original);

      assertEquals(await runCtl(cluster, "config export"), original);
    }],
  ]);
}

/** A stand-in for an editor: it announces itself, and appends the next two lines of input to the file. */
const EDITOR = "echo editing; head -2 >>";

/** Adds lock_timeout in that editor, and waits until ctl asks for a confirmation. */
async function addLockTimeout({ shows, type }: TestTerminal): Promise<void> {
  await shows(/editing$/);
  await type("[postgresql.parameters]", "Enter", "lock_timeout = 77s", "Enter");
  await shows(/\+ lock_timeout = 77s *\nContinue\? \[y\/N\]$/);
}

async function keepsConcurrentChange(cluster: PgCluster): Promise<void> {
  await using terminal = await openTerminal("pgraft ctl config edit; pgraft ctl config edit", {
    directory: cluster.root,
    env: { PGRAFT_API: ctlSocketOf(cluster), VISUAL: EDITOR },
  });

  // The first edit is refused, because the configuration changes before it is confirmed.
  await addLockTimeout(terminal);
  await runCtl(cluster, "config set work_mem=5MB");
  await terminal.type("y", "Enter");
  await terminal.shows(/Your edits are saved in/);

  // The second starts from the changed configuration.
  await addLockTimeout(terminal);
  await terminal.type("y", "Enter");
  await terminal.shows(/is applied *\n\+ lock_timeout/);

  assertEquals(await runCtl(cluster, "config get lock_timeout"), "77s\n");
  assertEquals(await runCtl(cluster, "config get work_mem"), "5MB\n");
}

/** Asserts that a command, which expects the primary's name, refuses that of a standby. */
async function assertRefusesStandby(cluster: PgCluster, command: string): Promise<void> {
  await cluster.settled();
  const standby = present((await cluster.standbys())[0], "a standby");

  const { err } = await tryCtl(cluster, `${command} node${standby.id} --force`);

  assertMatch(err, /is the primary, not node/);
}

async function demotesPrimary(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();

  const output = await runCtl(cluster, `demote node${primary.id} --force`);

  assertMatch(output, /is the primary now/);
}

/** Runs the steps. They leave the cluster with a new primary. */
export async function runCommandSteps(t: Deno.TestContext, cluster: PgCluster): Promise<void> {
  await runSteps(t, cluster, DISPLAY_STEPS);
  await runSteps(t, cluster, HBA_STEPS);
  await runReplaceSteps(t, cluster);
  await runSteps(t, cluster, [
    // It is skipped without tmux.
    ["ctl config edit does not overwrite a concurrent change", keepsConcurrentChange, "tmux"],
    ["ctl demote refuses a standby", () => assertRefusesStandby(cluster, "demote")],
    ["ctl switchover refuses a standby as --leader", () => assertRefusesStandby(cluster, "switchover --leader")],
    ["ctl demote makes another node the primary", demotesPrimary],
  ]);
}
