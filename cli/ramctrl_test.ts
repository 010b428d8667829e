import { assert, assertEquals, assertStringIncludes } from "@std/assert";
import { freePort } from "../tests/kits/base/ports.ts";
import { type CliResult, fakeProblem, type FakeResponder, runMain, startFakeNode } from "../tests/kits/cli/cli_kit.ts";
import { COMMAND_LINE } from "../tests/wording/patterns/command_line.ts";
import { buildCommandTree } from "./commands.ts";
import { parseCommandLine } from "./framework/parse.ts";
import { FOREIGN_COMMANDS } from "./framework/suggestions.ts";

const NAMES = {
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

function ramctrl(line: string, api = `127.0.0.1:${freePort()}`): Promise<CliResult> {
  return runMain(["ctl", "--ramctrl", ...line.trim().split(" ")], { env: { RAMCTRL_API_URL: `http://${api}` } });
}

function suggestionIn(message: string): string | undefined {
  return COMMAND_LINE.suggestion.exec(message)?.[1];
}

Deno.test("C1: every command of ramctrl has a help", async () => {
  for (const [group, names] of Object.entries(NAMES)) {
    for (const name of names.split(" ")) {
      const { code, out, err } = await ramctrl(`${group} ${name} --help`, "");
      assertEquals(code, 0, err);
      assertStringIncludes(out, COMMAND_LINE.usageHeading);
    }
  }
});

Deno.test("C2: a wrong command line exits with 2 and prints no data", async () => {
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

Deno.test("C4: ramctrl has its own exit codes", async () => {
  assertEquals((await ramctrl("-v -f -T health")).code, 4);
  const cases: [number, FakeResponder][] = [
    [3, () => fakeProblem(404, "not_found")],
    [5, () => fakeProblem(401, "unauthorized")],
    [6, () => fakeProblem(504, "outcome_unknown")],
    [1, () => fakeProblem(409, "conflict")],
  ];
  for (const [code, answer] of cases) {
    await using node = startFakeNode(answer);
    assertEquals((await ramctrl("raft promote 9", node.api)).code, code);
  }
  await using alone = startFakeNode(() => Response.json({ has_quorum: false }));
  assertEquals((await ramctrl("status", alone.api)).code, 7);
});

Deno.test("C5: both forms of add-node send the same request", async () => {
  await using node = startFakeNode(() => Response.json({}));
  for (const rest of ["4 db4 7400", "--port 7400 --node-id 4 --address db4", "4 --host=db4 --port=7400"]) {
    assertEquals((await ramctrl(`add-node ${rest}`, node.api)).code, 0);
    assertEquals(node.seen.at(-1)?.body, { id: 4, raft_address: "db4:7400" });
  }
});

Deno.test("another tool's command suggests ours", async () => {
  const root = buildCommandTree();
  for (const [word, ours] of FOREIGN_COMMANDS) {
    assert(root.find(...ours.split(" ")), ours);
    assertEquals(suggestionIn((await runMain(["ctl", word])).err), `pgraft ${ours}`, word);
  }
  assertEquals(suggestionIn((await runMain(["switchover"])).err), "pgraft ctl switchover");
});

Deno.test("no word, in any group, leads to the suggestion of a destructive command", () => {
  const root = buildCommandTree();
  const nodes = root.list();
  const unasked = "stop,rejoin,recover,restore,ctl failover pause,ctl kv delete,ctl kv compact," +
    "ctl restart cancel,ctl switchover cancel," +
    "ctl backup cancel,ctl token secret rotate,ctl node router drain,ctl metrics reset,ctl config rollback";
  const destructive = new Set([
    ...nodes.filter(({ options }) => options["yes"]),
    ...unasked.split(",").map((path) => root.find(...path.split(" "))),
  ]);
  const harmless = [...FOREIGN_COMMANDS.keys(), "drop", "stat", "restore", "remote", "select", "failovers"];
  for (const group of nodes.filter(({ definition }) => !definition.run)) {
    const path = group.definition.path.split(" ").filter(Boolean);
    // A near miss of each name is the word that is most likely to suggest it.
    const misses = [...group.children.keys(), ...group.aliases.keys()].map((name) => `${name}x`);
    for (const word of [...harmless, ...misses]) {
      const parsed = parseCommandLine(root, [...path, word], {});
      const meant = parsed.kind === "usage_error" && suggestionIn(parsed.message)?.split(" ");
      // Whoever has left out only "ctl" has typed the command's own name.
      if (!meant || meant.join(" ") === `pgraft ctl ${word}`) continue;
      const target = meant[0] === "pgraft" ? root.find(...meant.slice(1)) : group.find(...meant);
      assert(target && !destructive.has(target), `${path.join(" ")} ${word} suggests ${meant.join(" ")}`);
    }
  }
  const slip = parseCommandLine(root, ["ctl", "swichover"], {});
  assert(slip.kind === "usage_error");
  assertEquals(suggestionIn(slip.message), "switchover");
});
