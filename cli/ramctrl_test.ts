// Tests `pgraft ctl --ramctrl`, which keeps the commands and exit codes of ramctrl, the command line of the failover
// manager RAM. Also tests what `pgraft ctl` suggests for an unknown command, such as one of another tool.

import { assert, assertEquals, assertStringIncludes } from "@std/assert";
import { freePort } from "../tests/kits/base/ports.ts";
import { type CliResult, fakeProblem, runMain, startFakeNode } from "../tests/kits/cli/cli_kit.ts";
import { COMMAND_LINE } from "../tests/wording/patterns/command_line.ts";
import { buildCommandTree } from "./commands.ts";
import { parseCommandLine } from "./framework/parse.ts";
import { FOREIGN_COMMANDS } from "./framework/suggestions.ts";

/** ramctrl's subcommands, by command group. The group "" is the top level. */
const RAMCTRL_COMMANDS = {
  "": "status health leader add-node remove-node promote demote failover switchover enable-maintenance " +
    "disable-maintenance replication-status list-nodes logs metrics watch start stop restart version help " +
    "maintenance monitor",
  show: "cluster nodes replication status config logs",
  node: "add remove list status maintenance-on maintenance-off",
  nodes: "list show status health",
  replication: "status set-mode set-lag slots",
  replica: "add remove list status rebuild",
  backup: "create restore list delete",
  bootstrap: "init run validate",
  watch: "cluster nodes replication status",
  cluster: "create status info health failover promote demote add-node remove-node start stop restart force-election",
  config: "show get set reload validate",
  failover: "status history",
  set: "replication-mode lag-threshold",
};

/** Runs a ramctrl command. By default, nothing listens at the API address. */
function ramctrl(line: string, api = `127.0.0.1:${freePort()}`): Promise<CliResult> {
  return runMain(["ctl", "--ramctrl", ...line.trim().split(" ")], { env: { RAMCTRL_API_URL: `http://${api}` } });
}

/** The command after "did you mean" in an error message. */
function suggestionIn(message: string): string | undefined {
  return COMMAND_LINE.suggestion.exec(message)?.[1];
}

Deno.test("every ramctrl command has a help text", async () => {
  const noApi = "";

  for (const [group, names] of Object.entries(RAMCTRL_COMMANDS)) {
    for (const name of names.split(" ")) {
      const { code, out, err } = await ramctrl(`${group} ${name} --help`, noApi);

      assertEquals(code, 0, err);
      assertStringIncludes(out, COMMAND_LINE.usageHeading);
    }
  }
});

const USAGE_ERRORS = {
  "an unknown command": "nonsense",
  "an unknown option": "status --nonsense",
  "a timeout of 0": "-t 0 status",
  "an unsupported option before the command": "--dry-run failover pause",
  "an unsupported option within the command": "failover --dry-run status",
  "a command that pgraft does not have": "wal-e list",
};

for (const [mistake, line] of Object.entries(USAGE_ERRORS)) {
  Deno.test(`ramctrl exits 2 without output for ${mistake}`, async () => {
    const { code, out } = await ramctrl(line);

    assertEquals(code, 2);
    assertEquals(out, "");
  });
}

Deno.test("ramctrl exits 4 when no node is listening", async () => {
  // ramctrl's global flags must not be mistaken for a usage error.
  const { code } = await ramctrl("-v -f -T health");

  assertEquals(code, 4);
});

Deno.test("ramctrl maps API errors to its own exit codes", async () => {
  const errors = [
    { status: 404, problem: "not_found", exitCode: 3 },
    { status: 401, problem: "unauthorized", exitCode: 5 },
    { status: 504, problem: "outcome_unknown", exitCode: 6 },
    { status: 409, problem: "conflict", exitCode: 1 },
  ] as const;

  // The fake node answers every request with the error, so the command is arbitrary.
  for (const { status, problem, exitCode } of errors) {
    await using node = startFakeNode(() => fakeProblem(status, problem));

    const { code } = await ramctrl("raft promote 9", node.api);

    assertEquals(code, exitCode, problem);
  }
});

Deno.test("ramctrl status exits 7 without a quorum", async () => {
  await using node = startFakeNode(() => Response.json({ has_quorum: false }));

  const { code } = await ramctrl("status", node.api);

  assertEquals(code, 7);
});

Deno.test("ramctrl add-node sends the same request for positional and named arguments", async () => {
  await using node = startFakeNode(() => Response.json({}));

  for (const args of ["4 db4 7400", "--port 7400 --node-id 4 --address db4", "4 --host=db4 --port=7400"]) {
    const { code } = await ramctrl(`add-node ${args}`, node.api);

    assertEquals(code, 0);
    assertEquals(node.seen.at(-1)?.body, { id: 4, raft_address: "db4:7400" });
  }
});

const ROOT = buildCommandTree();
type Command = typeof ROOT;

Deno.test("ctl suggests an existing equivalent for another tool's command", async () => {
  // `FOREIGN_COMMANDS` maps a command of another tool to the words that follow "pgraft" in its equivalent.
  for (const [word, equivalent] of FOREIGN_COMMANDS) {
    const { err } = await runMain(["ctl", word]);

    assertEquals(suggestionIn(err), `pgraft ${equivalent}`, word);
    assert(ROOT.find(...equivalent.split(" ")), equivalent);
  }
});

Deno.test("pgraft suggests a forgotten ctl", async () => {
  const { err } = await runMain(["switchover"]);

  assertEquals(suggestionIn(err), "pgraft ctl switchover");
});

Deno.test("ctl suggests switchover for an obvious typo of it", () => {
  const parsed = parseCommandLine(ROOT, ["ctl", "swichover"], {});

  assert(parsed.kind === "usage_error");
  assertEquals(suggestionIn(parsed.message), "switchover");
});

/** The destructive commands that ask for no confirmation. All others have the option --yes. */
const DESTRUCTIVE_WITHOUT_PROMPT = [
  "stop",
  "rejoin",
  "recover",
  "restore",
  "ctl failover pause",
  "ctl kv delete",
  "ctl kv compact",
  "ctl restart cancel",
  "ctl switchover cancel",
  "ctl backup cancel",
  "ctl token secret rotate",
  "ctl node router drain",
  "ctl metrics reset",
  "ctl config rollback",
].map((path) => ROOT.find(...path.split(" ")));

function isDestructive(command: Command): boolean {
  const asksForConfirmation = Boolean(command.options["yes"]);
  return asksForConfirmation || DESTRUCTIVE_WITHOUT_PROMPT.includes(command);
}

/** Words that a user might type after a command group: plausible ones, and a near miss of each of its commands. */
function unknownWordsFor(group: Command): string[] {
  const typos = [...group.children.keys(), ...group.aliases.keys()].map((name) => `${name}x`);
  return [...FOREIGN_COMMANDS.keys(), "drop", "stat", "restore", "remote", "select", "failovers", ...typos];
}

/** The command that is suggested in place of a word after a command group; null if there is none. */
function commandSuggestedFor(group: Command, word: string): Command | null {
  const groupWords = group.definition.path.split(" ").filter(Boolean);
  const parsed = parseCommandLine(ROOT, [...groupWords, word], {});
  const suggestion = parsed.kind === "usage_error" ? suggestionIn(parsed.message) : undefined;
  // Adding a forgotten "ctl" replaces nothing: the user has typed the command's own name.
  if (!suggestion || suggestion === `pgraft ctl ${word}`) return null;
  const words = suggestion.split(" ");
  const command = words[0] === "pgraft" ? ROOT.find(...words.slice(1)) : group.find(...words);
  assert(command, `${suggestion} does not exist`);
  return command;
}

Deno.test("a destructive command is never suggested for an unknown word", () => {
  const groups = ROOT.list().filter(({ definition }) => !definition.run);

  for (const group of groups) {
    for (const word of unknownWordsFor(group)) {
      const suggested = commandSuggestedFor(group, word);

      if (suggested) assert(!isDestructive(suggested), `${word} suggests ${suggested.definition.path}`);
    }
  }
});
