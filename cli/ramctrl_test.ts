// Compatibility with ramctrl, whose commands and exit codes `pgraft ctl --ramctrl` keeps, and the suggestions for
// commands of other tools.

import { assert, assertEquals, assertStringIncludes } from "@std/assert";
import { freePort } from "../tests/kits/base/ports.ts";
import { type CliResult, fakeProblem, type FakeResponder, runMain, startFakeNode } from "../tests/kits/cli/cli_kit.ts";
import { COMMAND_LINE } from "../tests/wording/patterns/command_line.ts";
import { buildCommandTree } from "./commands.ts";
import { parseCommandLine } from "./framework/parse.ts";
import { FOREIGN_COMMANDS } from "./framework/suggestions.ts";

/** ramctrl's subcommands, by command group. */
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

function suggestionIn(message: string): string | undefined {
  return COMMAND_LINE.suggestion.exec(message)?.[1];
}

Deno.test("every ramctrl command has a help text", async () => {
  for (const [group, names] of Object.entries(RAMCTRL_COMMANDS)) {
    for (const name of names.split(" ")) {
      const { code, out, err } = await ramctrl(`${group} ${name} --help`, "");
      assertEquals(code, 0, err);
      assertStringIncludes(out, COMMAND_LINE.usageHeading);
    }
  }
});

Deno.test("ramctrl exits 2 on a usage error, and prints nothing on standard output", async () => {
  for (
    const line of [
      "nonsense",
      "status --nonsense",
      "-t 0 status",
      "--dry-run failover pause",
      "failover --dry-run status",
      "wal-e list",
    ]
  ) {
    const { code, out } = await ramctrl(line);
    assertEquals([code, out], [2, ""], line);
  }
});

Deno.test("ramctrl exits 4 when no node is listening", async () => {
  assertEquals((await ramctrl("-v -f -T health")).code, 4);
});

Deno.test("ramctrl maps API errors to its own exit codes", async () => {
  const cases: [code: number, respond: FakeResponder][] = [
    [3, () => fakeProblem(404, "not_found")],
    [5, () => fakeProblem(401, "unauthorized")],
    [6, () => fakeProblem(504, "outcome_unknown")],
    [1, () => fakeProblem(409, "conflict")],
  ];
  for (const [code, respond] of cases) {
    await using node = startFakeNode(respond);
    assertEquals((await ramctrl("raft promote 9", node.api)).code, code);
  }
});

Deno.test("ramctrl status exits 7 without a quorum", async () => {
  await using withoutQuorum = startFakeNode(() => Response.json({ has_quorum: false }));
  assertEquals((await ramctrl("status", withoutQuorum.api)).code, 7);
});

Deno.test("ramctrl add-node sends the same request for positional and named arguments", async () => {
  await using node = startFakeNode(() => Response.json({}));
  for (const rest of ["4 db4 7400", "--port 7400 --node-id 4 --address db4", "4 --host=db4 --port=7400"]) {
    assertEquals((await ramctrl(`add-node ${rest}`, node.api)).code, 0);
    assertEquals(node.seen.at(-1)?.body, { id: 4, raft_address: "db4:7400" });
  }
});

Deno.test("ctl suggests pgraft's equivalent for another tool's command", async () => {
  const root = buildCommandTree();
  for (const [word, equivalent] of FOREIGN_COMMANDS) {
    assert(root.find(...equivalent.split(" ")), equivalent);
    assertEquals(suggestionIn((await runMain(["ctl", word])).err), `pgraft ${equivalent}`, word);
  }
  assertEquals(suggestionIn((await runMain(["switchover"])).err), "pgraft ctl switchover");
});

Deno.test("ctl never suggests a destructive command for an unknown word", () => {
  const root = buildCommandTree();
  const nodes = root.list();
  const destructiveWithoutPrompt = "stop,rejoin,recover,restore,ctl failover pause,ctl kv delete,ctl kv compact," +
    "ctl restart cancel,ctl switchover cancel," +
    "ctl backup cancel,ctl token secret rotate,ctl node router drain,ctl metrics reset,ctl config rollback";
  const destructive = new Set([
    ...nodes.filter(({ options }) => options["yes"]),
    ...destructiveWithoutPrompt.split(",").map((path) => root.find(...path.split(" "))),
  ]);
  const harmless = [...FOREIGN_COMMANDS.keys(), "drop", "stat", "restore", "remote", "select", "failovers"];
  for (const group of nodes.filter(({ definition }) => !definition.run)) {
    const path = group.definition.path.split(" ").filter(Boolean);
    // A near miss of each name is the word that is most likely to suggest it.
    const typos = [...group.children.keys(), ...group.aliases.keys()].map((name) => `${name}x`);
    for (const word of [...harmless, ...typos]) {
      const parsed = parseCommandLine(root, [...path, word], {});
      const suggested = parsed.kind === "usage_error" && suggestionIn(parsed.message)?.split(" ");

      // Adding a forgotten "ctl" is safe, because the user typed the command's own name.
      if (!suggested || suggested.join(" ") === `pgraft ctl ${word}`) continue;
      const target = suggested[0] === "pgraft" ? root.find(...suggested.slice(1)) : group.find(...suggested);

      assert(target && !destructive.has(target), `${path.join(" ")} ${word} suggests ${suggested.join(" ")}`);
    }
  }
});

Deno.test("ctl still suggests switchover for an obvious typo of it", () => {
  const typo = parseCommandLine(buildCommandTree(), ["ctl", "swichover"], {});
  assert(typo.kind === "usage_error");
  assertEquals(suggestionIn(typo.message), "switchover");
});
