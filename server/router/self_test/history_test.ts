// Tests how a router's recent self-tests determine its reported state and its health probe.
import { assertEquals } from "@std/assert";
import { EMPTY_ROUTING_TABLE, type RoutedStop } from "../data_path/route_table.ts";
import { failsProbe, SelfTestHistory, type WaitingFacts } from "./history.ts";
import { MAX_ERROR_LENGTH, type SelfTestJson } from "./schemas.ts";

const WAIT_TIMEOUT_MS = 30_000;
const INTERVAL_MS = 5000;
const TIMEOUT_MS = 3000;

function openIn(epoch: number): WaitingFacts {
  return { ...EMPTY_ROUTING_TABLE, epoch, primary: { member: 1, epoch, host: "db1", name: "db1", port: 5432 } };
}

const STOP = { id: "stop", members: [1], isPrepared: true, mayHold: true } as unknown as RoutedStop;
const OPEN = openIn(1);
const PRIMARY_UNREACHABLE = { ...OPEN, isPrimarySilent: true };
const WITHOUT_CA: WaitingFacts = { ...OPEN, primary: null, isTlsUnknown: true };
const CHANGING = EMPTY_ROUTING_TABLE;
const UPGRADING = { ...CHANGING, upgradeWaitMs: 120_000 };
const HOLDING = { ...OPEN, stop: STOP };
const PREPARING = { ...OPEN, stop: { ...STOP, mayHold: false } };

/**
 * A new routing table, or tests at intervals of 5 s: `.` passes, `x` times out, `F` meets a connection limit,
 * and `A` fails because the host lacks the router's address.
 */
type Step = WaitingFacts | string;

function resultAfter(steps: readonly Step[]): SelfTestJson {
  const history = new SelfTestHistory();
  let table = OPEN;
  let nowMs = 0;
  for (const step of steps) {
    if (typeof step !== "string") table = step;
    history.observe(table, WAIT_TIMEOUT_MS, nowMs);
    if (typeof step !== "string") continue;

    for (const outcome of step) {
      const startMs = nowMs + 1;
      const endMs = startMs + (outcome === "x" ? TIMEOUT_MS : 1);
      history.observe(table, WAIT_TIMEOUT_MS, startMs);
      history.observe(table, WAIT_TIMEOUT_MS, endMs);
      const failure = { error: outcome, isFull: outcome === "F", lacksAddress: outcome === "A" };
      history.record({ startMs, endMs, failure: outcome === "." ? null : failure });
      nowMs += INTERVAL_MS;
    }
  }
  return history.result(nowMs);
}

const CASES:
  readonly (readonly [name: string, steps: Step[], state: SelfTestJson["state"], probe: "passes" | "fails"])[] = [
    ["is pending before its first test", [], "pending", "passes"],
    ["is pending after a first test that failed", ["x"], "pending", "passes"],
    ["ignores a single failure", [".x"], "passing", "passes"],
    ["is failing after two failures in a row", [".xx"], "failing", "passes"],
    ["fails its probe after 10 s of failures", [".xxx"], "failing", "fails"],
    ["passes its probe at the next success", [".xxx."], "intermittent", "passes"],
    ["recovers from one outage after three successes", [".xxx..."], "passing", "passes"],
    ["is intermittent after two separate failures", [".x.x......"], "intermittent", "passes"],
    ["forgets a failure after a minute", [".x.x..........."], "passing", "passes"],
    ["never fails its probe while some tests pass", [".xx.xx.xx.xx"], "failing", "passes"],
    ["never fails its probe while it is full", [".FFFFFFF"], "failing", "passes"],
    ["never fails its probe while its host lacks its address", [".xxxAAAAAAA"], "failing", "passes"],
    ["does not count the time at a limit towards the probe", [".FFFFFFFx"], "failing", "passes"],
    ["does not count failures during a change of primary", [".", CHANGING, "xxxxx"], "passing", "passes"],
    ["does not take the lack of a usable CA for a change of primary", [WITHOUT_CA, "xx"], "failing", "passes"],
    ["counts failures once a change has outlasted wait_timeout", [".", CHANGING, "xxxxxxxxxx"], "failing", "fails"],
    ["does not count failures while sessions are held", [".", HOLDING, "xxxxx"], "passing", "passes"],
    ["counts failures while a stop is only being prepared", [".", PREPARING, "xx"], "failing", "passes"],
    ["does not count failures during an upgrade's pause", [".", UPGRADING, "x".repeat(25)], "passing", "passes"],
    ["waits afresh after an upgrade's pause", [".", UPGRADING, "x".repeat(25), CHANGING, "xxxx"], "passing", "passes"],
    [
      "keeps its probe while a failover may be about to begin",
      [".", PRIMARY_UNREACHABLE, "xxxxx"],
      "failing",
      "passes",
    ],
    [
      "fails its probe if no failover follows in wait_timeout",
      [".", PRIMARY_UNREACHABLE, "xxxxxxxxxx"],
      "failing",
      "fails",
    ],
    ["forgets the failures to reach a lost primary", [".", PRIMARY_UNREACHABLE, "xxx", CHANGING], "passing", "passes"],
    ["keeps a failed probe across a change of primary", [".xxx", CHANGING, "x", openIn(2)], "failing", "fails"],
    ["recovers at once when it reaches a new primary", [".xxx", CHANGING, openIn(2), "."], "passing", "passes"],
  ];

for (const [name, steps, state, probe] of CASES) {
  Deno.test(`a router ${name}`, () => {
    const result = resultAfter(steps);
    assertEquals([result.state, failsProbe(result) ? "fails" : "passes"], [state, probe]);
  });
}

Deno.test("an error is cut to the length that a node accepts", () => {
  const history = new SelfTestHistory();
  const failure = { error: "e".repeat(10 * MAX_ERROR_LENGTH), isFull: false };

  history.record({ startMs: 0, endMs: 1, failure });
  history.record({ startMs: 1, endMs: 2, failure });

  assertEquals(history.result(2).error?.length, MAX_ERROR_LENGTH);
});
