/**
 * A router tests itself every 5 s by logging in to the primary through its own port. These tests check what it
 * concludes from the outcomes: the state that it reports, and whether it fails its health probe, which makes a load
 * balancer avoid it. An epoch is one primary's term of office.
 *
 * A router is "failing" after two failures in a row, and fails its probe once they have lasted for 10 s. It is
 * "intermittent" while it recovers from that, or if it has had two separate runs of failures within a minute.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { EMPTY_ROUTING_TABLE, type RoutedStop } from "../data_path/route_table.ts";
import { failsProbe, SelfTestHistory, type WaitingFacts } from "./history.ts";
import { MAX_ERROR_LENGTH, type SelfTestJson } from "./schemas.ts";

/** The router's wait_timeout: how long clients wait for a primary. Six self-tests fit into it. */
const WAIT_TIMEOUT_MS = 30_000;
const INTERVAL_MS = 5000;
/** How long a self-test that times out takes. */
const TIMEOUT_MS = 3000;

/** The routing table of a cluster whose primary is writable in this epoch. */
function writableIn(epoch: number): WaitingFacts {
  return { ...EMPTY_ROUTING_TABLE, epoch, primary: { member: 1, epoch, host: "db1", name: "db1", port: 5432 } };
}

/** A planned stop of the primary. Only `mayHold` matters: whether the router holds its sessions yet. */
function plannedStop({ mayHold }: Pick<RoutedStop, "mayHold">): RoutedStop {
  return { id: "stop", members: [1], isPrepared: true, mayHold } as unknown as RoutedStop;
}

const WRITABLE = writableIn(1);
const NEW_PRIMARY = writableIn(2);
const PRIMARY_UNREACHABLE = { ...WRITABLE, isPrimarySilent: true };
/** The cluster has a primary, but the router withholds it, because it has no CA to verify it with. */
const WITHOUT_CA: WaitingFacts = { ...WRITABLE, primary: null, isTlsUnknown: true };
/** There is no primary for now. */
const CHANGING_PRIMARY = EMPTY_ROUTING_TABLE;
const UPGRADING = { ...CHANGING_PRIMARY, upgradeWaitMs: 120_000 };
const HOLDING_SESSIONS = { ...WRITABLE, stop: plannedStop({ mayHold: true }) };
const PREPARING_STOP = { ...WRITABLE, stop: plannedStop({ mayHold: false }) };

type Outcome = "pass" | "timeout" | "connection limit" | "host lacks address";
/** The outcome of the next self-test, or a new routing table. */
type Event = Outcome | WaitingFacts;

function times(count: number, outcome: Outcome): Outcome[] {
  return new Array(count).fill(outcome);
}

interface Case {
  readonly name: string;
  readonly events: readonly Event[];
  readonly state: SelfTestJson["state"];
  readonly probe: "passes" | "fails";
}

/** Three failures in a row, which span 13 s: two intervals and a timeout. */
const OUTAGE = times(3, "timeout");
const FLAPPING: readonly Outcome[] = ["pass", "timeout", "timeout"];

// Each outcome takes one interval. The primary is writable until an event changes the routing table.
const CASES: readonly Case[] = [
  { name: "is pending before its first test", events: [], state: "pending", probe: "passes" },
  { name: "is pending after a first test that failed", events: ["timeout"], state: "pending", probe: "passes" },
  { name: "ignores a single failure", events: ["pass", "timeout"], state: "passing", probe: "passes" },
  {
    name: "is failing after two failures in a row",
    // They span only 8 s.
    events: ["pass", "timeout", "timeout"],
    state: "failing",
    probe: "passes",
  },
  { name: "fails its probe after 10 s of failures", events: ["pass", ...OUTAGE], state: "failing", probe: "fails" },
  {
    name: "passes its probe at the first success after an outage",
    events: ["pass", ...OUTAGE, "pass"],
    state: "intermittent",
    probe: "passes",
  },
  {
    name: "recovers from one outage after three successes",
    events: ["pass", ...OUTAGE, ...times(3, "pass")],
    state: "passing",
    probe: "passes",
  },
  {
    name: "is intermittent after two separate failures",
    // The first failure ended 42 s ago.
    events: ["pass", "timeout", "pass", "timeout", ...times(6, "pass")],
    state: "intermittent",
    probe: "passes",
  },
  {
    name: "forgets a failure after a minute",
    // The first failure ended 67 s ago, which leaves a single one.
    events: ["pass", "timeout", "pass", "timeout", ...times(11, "pass")],
    state: "passing",
    probe: "passes",
  },
  {
    name: "never fails its probe while every third test passes",
    events: [...FLAPPING, ...FLAPPING, ...FLAPPING, ...FLAPPING],
    state: "failing",
    probe: "passes",
  },
  {
    name: "never fails its probe at a connection limit",
    // 35 s. Taking a full router out of service would also cut off the sessions that it has.
    events: ["pass", ...times(7, "connection limit")],
    state: "failing",
    probe: "passes",
  },
  {
    name: "never fails its probe while its host lacks the address that it listens on",
    // keepalived assigns a virtual address only to a router whose probe passes.
    events: ["pass", ...OUTAGE, ...times(7, "host lacks address")],
    state: "failing",
    probe: "passes",
  },
  {
    name: "does not count the time at a connection limit towards the probe",
    events: ["pass", ...times(7, "connection limit"), "timeout"],
    state: "failing",
    probe: "passes",
  },
  {
    name: "does not count failures during a change of primary",
    // 25 s, which is within wait_timeout.
    events: ["pass", CHANGING_PRIMARY, ...times(5, "timeout")],
    state: "passing",
    probe: "passes",
  },
  {
    name: "does not take the lack of a usable CA for a change of primary",
    events: [WITHOUT_CA, "timeout", "timeout"],
    state: "failing",
    probe: "passes",
  },
  {
    name: "counts failures once a change of primary has outlasted wait_timeout",
    // 50 s, of which the last 20 count.
    events: ["pass", CHANGING_PRIMARY, ...times(10, "timeout")],
    state: "failing",
    probe: "fails",
  },
  {
    name: "does not count failures while it holds sessions for a planned stop",
    events: ["pass", HOLDING_SESSIONS, ...times(5, "timeout")],
    state: "passing",
    probe: "passes",
  },
  {
    name: "counts failures while a planned stop is only being prepared",
    events: ["pass", PREPARING_STOP, "timeout", "timeout"],
    state: "failing",
    probe: "passes",
  },
  {
    name: "does not count failures during the two minutes that an upgrade may take",
    // 125 s, which is within the upgrade's 120 s plus wait_timeout.
    events: ["pass", UPGRADING, ...times(25, "timeout")],
    state: "passing",
    probe: "passes",
  },
  {
    name: "starts wait_timeout afresh after an upgrade",
    // The change has lasted for 145 s in all, but for only 20 s since the upgrade.
    events: ["pass", UPGRADING, ...times(25, "timeout"), CHANGING_PRIMARY, ...times(4, "timeout")],
    state: "passing",
    probe: "passes",
  },
  {
    name: "passes its probe while a failover may be about to begin",
    // 25 s, which is within wait_timeout.
    events: ["pass", PRIMARY_UNREACHABLE, ...times(5, "timeout")],
    state: "failing",
    probe: "passes",
  },
  {
    name: "fails its probe if no failover follows within wait_timeout",
    // 50 s, of which the last 20 count.
    events: ["pass", PRIMARY_UNREACHABLE, ...times(10, "timeout")],
    state: "failing",
    probe: "fails",
  },
  {
    name: "forgets its failures to reach a lost primary once the failover begins",
    events: ["pass", PRIMARY_UNREACHABLE, ...OUTAGE, CHANGING_PRIMARY],
    state: "passing",
    probe: "passes",
  },
  {
    name: "keeps failing its probe across a change of primary",
    events: ["pass", ...OUTAGE, CHANGING_PRIMARY, "timeout", NEW_PRIMARY],
    state: "failing",
    probe: "fails",
  },
  {
    name: "recovers at once when it reaches a new primary",
    events: ["pass", ...OUTAGE, CHANGING_PRIMARY, NEW_PRIMARY, "pass"],
    state: "passing",
    probe: "passes",
  },
];

for (const { name, events, state, probe } of CASES) {
  Deno.test(`a router ${name}`, () => {
    const result = resultAfter(events);

    assertEquals(result.state, state);
    assertEquals(failsProbe(result) ? "fails" : "passes", probe);
  });
}

Deno.test("a self-test's error is cut to the length that a node accepts", () => {
  const history = new SelfTestHistory();
  const failure = { error: "e".repeat(10 * MAX_ERROR_LENGTH), isFull: false };

  // A single failure would be ignored.
  history.record({ startMs: 0, endMs: 1, failure });
  history.record({ startMs: 1, endMs: 2, failure });

  const nowMs = 2;
  assertEquals(history.result(nowMs).error?.length, MAX_ERROR_LENGTH);
});

/** Plays events to a router whose primary is writable at first, and returns its conclusion. */
function resultAfter(events: readonly Event[]): SelfTestJson {
  const history = new SelfTestHistory();
  let table = WRITABLE;
  let nowMs = 0;
  for (const event of events) {
    if (typeof event !== "string") table = event;
    history.observe(table, WAIT_TIMEOUT_MS, nowMs);
    if (typeof event !== "string") continue;

    const startMs = nowMs + 1;
    const endMs = startMs + (event === "timeout" ? TIMEOUT_MS : 1);
    history.observe(table, WAIT_TIMEOUT_MS, startMs);
    history.observe(table, WAIT_TIMEOUT_MS, endMs);
    const failure = {
      error: event,
      isFull: event === "connection limit",
      lacksAddress: event === "host lacks address",
    };
    history.record({ startMs, endMs, failure: event === "pass" ? null : failure });
    nowMs += INTERVAL_MS;
  }
  return history.result(nowMs);
}
