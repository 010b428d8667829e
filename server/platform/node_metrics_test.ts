import { assert, assertEquals, assertStringIncludes } from "@std/assert";
import type { Clock } from "../../base/mod.ts";
import type { MemberStatus, RaftStatus } from "../../raft/mod.ts";
import { checkExposition } from "../../tests/kits/server/observe/exposition.ts";
import { NodeMetrics, type NodeMetricsOptions, PROPOSAL_OUTCOMES, SAMPLE_INTERVAL_MS } from "./node_metrics.ts";
import type { PeersStats } from "./observe/raft_metrics.ts";

const OTHER_MEMBER: MemberStatus = {
  id: 2,
  incarnation: 9,
  address: "127.0.0.1:7402",
  role: "witness",
  matchIndex: 40,
  lastContactMs: 12,
  active: true,
  gone: false,
};

const STATUS: RaftStatus = {
  id: 1,
  incarnation: 8,
  role: "leader",
  term: 3,
  leaderId: 1,
  commitIndex: 41,
  appliedIndex: 40,
  lastIndex: 42,
  lastTerm: 1,
  durableIndex: 39,
  firstIndex: 11,
  snapshotIndex: 20,
  logSizeBytes: 4096,
  configuration: { members: [] },
  configurationIndex: 1,
  removedAt: 0,
  members: [
    { ...OTHER_MEMBER, id: 1, role: "voter" },
    OTHER_MEMBER,
    { ...OTHER_MEMBER, id: 3, role: "learner", matchIndex: null, lastContactMs: null, active: null, gone: true },
  ],
  queuedWrites: 2,
  pendingProposals: 5,
  pendingReads: 6,
  summary: "leader in term 3",
};

const PEERS: PeersStats = new Map([
  [2, {
    address: "127.0.0.1:7402",
    receivingSinceMs: 5,
    silentMs: 0,
    sending: false,
    queuedMessages: 3,
    queuedBytes: 300,
    droppedMessages: 4,
    receivedMessages: 77,
    rttMs: 1.5,
  }],
  [3, {
    address: null,
    receivingSinceMs: null,
    silentMs: null,
    sending: true,
    queuedMessages: 0,
    queuedBytes: 0,
    droppedMessages: 0,
    receivedMessages: 0,
    rttMs: null,
  }],
]);

function createMetrics(options: Partial<NodeMetricsOptions> = {}): NodeMetrics {
  return new NodeMetrics({
    node: { id: 1, name: "node1", cluster: "c", version: "1.2.3" },
    status: () => STATUS,
    peers: () => PEERS,
    ...options,
  });
}

/** Renders the metrics, and asserts that they are valid in Prometheus' text format. */
function render({ collectors }: NodeMetrics): string {
  const text = collectors.render();
  assertEquals(checkExposition(text), []);
  return `\n${text}`;
}

function assertLines(text: string, lines: readonly string[]): void {
  for (const line of lines) assertStringIncludes(text, `\n${line}\n`);
}

Deno.test("a node's metrics show its Raft status at the time of the scrape", () => {
  let status: RaftStatus | null = null;
  const metrics = createMetrics({ status: () => status });
  assertEquals(render(metrics).includes("pgraft_term"), false);

  status = STATUS;
  assertLines(render(metrics), [
    'pgraft_node_info{id="1",name="node1",cluster="c",version="1.2.3"} 1',
    "pgraft_term 3",
    'pgraft_role{role="follower"} 0',
    'pgraft_role{role="leader"} 1',
    "pgraft_is_leader 1",
    "pgraft_leader_id 1",
    "pgraft_has_leader 1",
    "pgraft_commit_index 41",
    "pgraft_applied_index 40",
    "pgraft_last_index 42",
    "pgraft_durable_index 39",
    "pgraft_first_index 11",
    "pgraft_snapshot_index 20",
    "pgraft_log_size 32",
    "pgraft_log_size_bytes 4096",
    "pgraft_queued_writes 2",
    "pgraft_proposals_pending 5",
    "pgraft_reads_pending 6",
    'pgraft_members{role="witness"} 1',
    'pgraft_member_match_index{peer="2"} 40',
    'pgraft_member_last_contact_seconds{peer="2"} 0.012',
    'pgraft_member_active{peer="2"} 1',
    'pgraft_member_down{peer="3"} 1',
  ]);

  status = { ...STATUS, role: "follower", leaderId: 0 };
  const text = render(metrics);
  assertLines(text, [
    'pgraft_role{role="follower"} 1',
    "pgraft_is_leader 0",
    "pgraft_leader_id 0",
    "pgraft_has_leader 0",
  ]);
  assertEquals(text.includes('pgraft_member_match_index{peer="3"}'), false);
});

Deno.test("a node's metrics show the traffic with its peers", () => {
  const text = render(createMetrics());

  assertLines(text, [
    'pgraft_peer_connected{peer="2",direction="in"} 1',
    'pgraft_peer_connected{peer="2",direction="out"} 0',
    'pgraft_peer_connected{peer="3",direction="out"} 1',
    'pgraft_peer_round_trip_seconds{peer="2"} 0.0015',
    'pgraft_peer_queue_bytes{peer="2"} 300',
    'pgraft_peer_queue_messages{peer="2"} 3',
    'pgraft_peer_dropped_messages_total{peer="2"} 4',
    'pgraft_peer_received_messages_total{peer="2"} 77',
  ]);
  assertEquals(text.includes('round_trip_seconds{peer="3"}'), false);
});

Deno.test("a node's metrics count the events of the Raft driver", () => {
  const metrics = createMetrics();
  const { observer } = metrics;
  // The arguments are a count or size, and a duration in milliseconds.
  observer.persisted?.(3, 1.5);
  observer.persisted?.(2, 9000);
  observer.applied?.(4, 250);
  observer.committed?.(3);
  observer.snapshotTaken?.(1000, 500);
  observer.snapshotInstalled?.(2000);

  assertLines(render(metrics), [
    "pgraft_persisted_entries_total 5",
    'pgraft_persist_duration_seconds_bucket{le="0.001"} 0',
    'pgraft_persist_duration_seconds_bucket{le="0.002"} 1',
    'pgraft_persist_duration_seconds_bucket{le="8"} 1',
    "pgraft_persist_duration_seconds_count 2",
    "pgraft_applied_entries_total 4",
    "pgraft_apply_seconds_total 0.25",
    'pgraft_commit_duration_seconds_bucket{le="0.002"} 0',
    'pgraft_commit_duration_seconds_bucket{le="0.005"} 1',
    "pgraft_snapshots_taken_total 1",
    "pgraft_snapshots_taken_seconds_total 0.5",
    "pgraft_snapshots_installed_total 1",
    "pgraft_snapshot_size_bytes 2000",
  ]);
});

Deno.test("observeLeader() counts each term's leader once, and no term without one", () => {
  const metrics = createMetrics();
  // Term 1 has a leader, which is lost and found again; term 2 has none; term 4 has one.
  for (const [term, leaderId] of [[1, 0], [1, 1], [1, 1], [1, 0], [1, 1], [2, 0], [4, 3]] as const) {
    metrics.observeLeader({ term, leaderId });
  }

  assertLines(render(metrics), ["pgraft_leader_changes_total 2"]);
});

Deno.test("proposals are counted by outcome, and every outcome starts at 0", () => {
  const metrics = createMetrics();
  metrics.proposals.applied.add();
  metrics.proposals[PROPOSAL_OUTCOMES.busy].add();
  metrics.proposals[PROPOSAL_OUTCOMES.not_leader].add();

  assertLines(render(metrics), [
    'pgraft_proposals_total{outcome="applied"} 1',
    'pgraft_proposals_total{outcome="refused"} 2',
    'pgraft_proposals_total{outcome="unknown"} 0',
  ]);
});

Deno.test("an unknown outcome never counts as refused", () => {
  assertEquals(PROPOSAL_OUTCOMES.outcome_unknown, "unknown");
  assertEquals(PROPOSAL_OUTCOMES.stopped, "unknown");
  assertEquals(PROPOSAL_OUTCOMES.apply_failed, "unknown");
  assertEquals(PROPOSAL_OUTCOMES.storage_failed, "unknown");
});

Deno.test("HTTP responses are counted by method and status class", () => {
  const metrics = createMetrics();
  metrics.requestsInFlight.add(1);
  metrics.recordResponse("PUT", 200, 3);
  metrics.recordResponse("PUT", 204, 3);
  metrics.recordResponse("BREW", 418, 0.1);

  assertLines(render(metrics), [
    'pgraft_http_requests_total{method="PUT",status="2xx"} 2',
    'pgraft_http_requests_total{method="other",status="4xx"} 1',
    'pgraft_http_request_duration_seconds_bucket{le="0.002"} 1',
    'pgraft_http_request_duration_seconds_bucket{le="0.005"} 3',
    "pgraft_http_request_duration_seconds_count 3",
    "pgraft_http_requests_in_flight 1",
  ]);
});

Deno.test("HTTP metrics have a bounded number of series, whatever clients send", () => {
  const metrics = createMetrics();
  for (let i = 0; i < 50; i++) {
    metrics.recordResponse(`M${i}`, i * 37, 1);
  }
  const counters = render(metrics).match(/\npgraft_http_requests_total\{/g);

  // One series for each status class.
  assertEquals(counters?.length, 5);
});

Deno.test("a node's metrics show the process's resource use", () => {
  const text = render(createMetrics());
  for (
    const name of [
      "process_resident_memory_bytes",
      "pgraft_heap_used_bytes",
      "pgraft_heap_total_bytes",
      "process_cpu_seconds_total",
      "process_start_time_seconds",
    ]
  ) {
    const value = new RegExp(`\n${name} (\\S+)\n`).exec(text)?.[1];
    assert(Number(value) > 0, `${name} ${value}`);
  }

  if (Deno.build.os === "linux") {
    assert(/\nprocess_open_fds [1-9]/.test(text));
  }
});

interface ManualClock extends Clock {
  /** Moves time, then runs what is due. */
  advance(ms: number): void;
  /** How many timers are armed. */
  armed(): number;
}

function manualClock(): ManualClock {
  let nowMs = 0;
  const timers = new Map<number, { dueMs: number; run: () => void }>();
  let nextId = 0;
  return {
    nowMs: () => nowMs,
    after: (delayMs, run) => {
      const id = nextId++;
      timers.set(id, { dueMs: nowMs + delayMs, run });
      return { cancel: () => timers.delete(id) };
    },
    advance: (ms) => {
      nowMs += ms;
      for (const [id, { dueMs, run }] of [...timers]) {
        if (dueMs > nowMs) continue;
        timers.delete(id);
        run();
      }
    },
    armed: () => timers.size,
  };
}

Deno.test("the event loop delay is sampled as the lateness of a single timer, until stop()", () => {
  const clock = manualClock();
  const metrics = createMetrics();
  assertEquals(clock.armed(), 0);
  metrics.start(clock);
  metrics.start(clock);
  assertEquals(clock.armed(), 1);
  clock.advance(SAMPLE_INTERVAL_MS);
  clock.advance(SAMPLE_INTERVAL_MS + 300);
  metrics.stop();
  assertEquals(clock.armed(), 0);

  assertLines(render(metrics), [
    'pgraft_event_loop_delay_seconds_bucket{le="0.001"} 1',
    'pgraft_event_loop_delay_seconds_bucket{le="0.2"} 1',
    'pgraft_event_loop_delay_seconds_bucket{le="0.5"} 2',
    "pgraft_event_loop_delay_seconds_sum 0.3",
  ]);
});
