// Tests the Prometheus metrics of node 1, the Raft leader. Its peers are node 2, a connected witness (a member without
// a database), and node 3, a learner that is down.
import { assertEquals, assertGreater, assertNotMatch, assertStringIncludes } from "@std/assert";
import type { Clock } from "../../base/mod.ts";
import type { MemberStatus, RaftStatus } from "../../raft/mod.ts";
import { checkExposition } from "../../tests/kits/server/observe/exposition.ts";
import { NodeMetrics, type NodeMetricsOptions, PROPOSAL_OUTCOMES, SAMPLE_INTERVAL_MS } from "./node_metrics.ts";
import type { PeersStats } from "./observe/raft_metrics.ts";

const NO_LEADER = 0;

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

function createMetrics(options: Partial<NodeMetricsOptions> = {}): NodeMetrics {
  return new NodeMetrics({
    node: { id: 1, name: "node1", cluster: "c", version: "1.2.3" },
    status: () => STATUS,
    peers: peerStats,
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

Deno.test("a node's metrics omit the Raft status until there is one", () => {
  const text = render(createMetrics({ status: () => null }));

  assertNotMatch(text, /pgraft_term/);
});

Deno.test("a node's metrics show its Raft status", () => {
  const text = render(createMetrics({ status: () => STATUS }));

  assertLines(text, [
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
    "pgraft_log_size 32", // The entries 11 to 42.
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
});

Deno.test("a node's metrics read the Raft status anew for each scrape", () => {
  let status: RaftStatus | null = null;
  const metrics = createMetrics({ status: () => status });
  render(metrics);
  status = STATUS;
  assertLines(render(metrics), ["pgraft_is_leader 1"]);

  status = { ...STATUS, role: "follower", leaderId: NO_LEADER };

  assertLines(render(metrics), [
    'pgraft_role{role="follower"} 1',
    "pgraft_is_leader 0",
    "pgraft_leader_id 0",
    "pgraft_has_leader 0",
  ]);
});

Deno.test("a node's metrics omit a match index that is unknown", () => {
  const text = render(createMetrics());

  assertNotMatch(text, /pgraft_member_match_index\{peer="3"\}/);
});

/** This node has only an incoming connection from node 2, and only an outgoing one to node 3. */
function peerStats(): PeersStats {
  return new Map([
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
}

Deno.test("a node's metrics show the traffic with its peers", () => {
  const text = render(createMetrics({ peers: peerStats }));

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
});

Deno.test("a node's metrics omit a round-trip time that is unknown", () => {
  const text = render(createMetrics());

  assertNotMatch(text, /round_trip_seconds\{peer="3"\}/);
});

Deno.test("a node's metrics measure writes to the Raft log", () => {
  const metrics = createMetrics();

  for (const { entries, durationMs } of [{ entries: 3, durationMs: 1.5 }, { entries: 2, durationMs: 9000 }]) {
    metrics.observer.persisted?.(entries, durationMs);
  }

  // A bucket counts the writes that took at most `le` seconds, so the one of 9 s is in none of these.
  assertLines(render(metrics), [
    "pgraft_persisted_entries_total 5",
    'pgraft_persist_duration_seconds_bucket{le="0.001"} 0',
    'pgraft_persist_duration_seconds_bucket{le="0.002"} 1',
    'pgraft_persist_duration_seconds_bucket{le="8"} 1',
    "pgraft_persist_duration_seconds_count 2",
  ]);
});

Deno.test("a node's metrics measure applied entries", () => {
  const metrics = createMetrics();
  const entries = 4;
  const durationMs = 250;

  metrics.observer.applied?.(entries, durationMs);

  assertLines(render(metrics), ["pgraft_applied_entries_total 4", "pgraft_apply_seconds_total 0.25"]);
});

Deno.test("a node's metrics measure the duration of commits", () => {
  const metrics = createMetrics();
  const durationMs = 3;

  metrics.observer.committed?.(durationMs);

  assertLines(render(metrics), [
    'pgraft_commit_duration_seconds_bucket{le="0.002"} 0',
    'pgraft_commit_duration_seconds_bucket{le="0.005"} 1',
  ]);
});

Deno.test("a node's metrics measure snapshots", () => {
  const metrics = createMetrics();
  const taken = { bytes: 1000, durationMs: 500 };
  const installed = { bytes: 2000 };

  metrics.observer.snapshotTaken?.(taken.bytes, taken.durationMs);
  metrics.observer.snapshotInstalled?.(installed.bytes);

  assertLines(render(metrics), [
    "pgraft_snapshots_taken_total 1",
    "pgraft_snapshots_taken_seconds_total 0.5",
    "pgraft_snapshots_installed_total 1",
    "pgraft_snapshot_size_bytes 2000",
  ]);
});

Deno.test("observeLeader() counts one leader change for each term that has a leader", () => {
  const metrics = createMetrics();

  metrics.observeLeader({ term: 1, leaderId: NO_LEADER });
  metrics.observeLeader({ term: 1, leaderId: 1 }); // Counts.
  metrics.observeLeader({ term: 1, leaderId: 1 });
  metrics.observeLeader({ term: 1, leaderId: NO_LEADER });
  metrics.observeLeader({ term: 1, leaderId: 1 });
  metrics.observeLeader({ term: 2, leaderId: NO_LEADER });
  metrics.observeLeader({ term: 4, leaderId: 3 }); // Counts.

  assertLines(render(metrics), ["pgraft_leader_changes_total 2"]);
});

Deno.test("proposals are counted by outcome", () => {
  const metrics = createMetrics();

  metrics.proposals.applied.add();
  // `PROPOSAL_OUTCOMES` maps Raft's error codes to outcomes. Both of these are refusals.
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
  const durationMs = { slow: 3, fast: 0.1 };

  metrics.recordResponse("PUT", 200, durationMs.slow);
  metrics.recordResponse("PUT", 204, durationMs.slow);
  metrics.recordResponse("BREW", 418, durationMs.fast);

  assertLines(render(metrics), [
    'pgraft_http_requests_total{method="PUT",status="2xx"} 2',
    'pgraft_http_requests_total{method="other",status="4xx"} 1',
    'pgraft_http_request_duration_seconds_bucket{le="0.002"} 1',
    'pgraft_http_request_duration_seconds_bucket{le="0.005"} 3',
    "pgraft_http_request_duration_seconds_count 3",
  ]);
});

Deno.test("a node's metrics show the HTTP requests in flight", () => {
  const metrics = createMetrics();

  metrics.requestsInFlight.add(1);

  assertLines(render(metrics), ["pgraft_http_requests_in_flight 1"]);
});

Deno.test("HTTP metrics have a bounded number of series, whatever clients send", () => {
  const metrics = createMetrics();
  const durationMs = 1;

  // Invented methods, with statuses from 0 to 1813. The step is arbitrary, but hits every class from 1xx to 5xx.
  for (let i = 0; i < 50; i++) metrics.recordResponse(`M${i}`, i * 37, durationMs);

  const series = render(metrics).match(/\npgraft_http_requests_total\{/g);
  assertEquals(series?.length, 5, "one series for each of 1xx to 5xx");
});

/** Returns the value of a metric without labels, or NaN if it is missing. */
function valueOf(text: string, name: string): number {
  return Number(new RegExp(`\n${name} (\\S+)\n`).exec(text)?.[1]);
}

Deno.test("a node's metrics show the process's resource use", () => {
  const text = render(createMetrics());

  assertGreater(valueOf(text, "process_resident_memory_bytes"), 0);
  assertGreater(valueOf(text, "pgraft_heap_used_bytes"), 0);
  assertGreater(valueOf(text, "pgraft_heap_total_bytes"), 0);
  assertGreater(valueOf(text, "process_cpu_seconds_total"), 0);
  assertGreater(valueOf(text, "process_start_time_seconds"), 0);
  if (Deno.build.os === "linux") assertGreater(valueOf(text, "process_open_fds"), 0);
});

/** A clock whose timers can run late, as they do when the event loop is blocked. */
interface JumpingClock extends Clock {
  /** Moves the time in one jump, and only then runs the timers that are due. */
  jump(ms: number): void;
  timerCount(): number;
}

function createJumpingClock(): JumpingClock {
  let nowMs = 0;
  const timers = new Set<{ dueMs: number; run: () => void }>();
  return {
    nowMs: () => nowMs,
    after: (delayMs, run) => {
      const timer = { dueMs: nowMs + delayMs, run };
      timers.add(timer);
      return { cancel: () => timers.delete(timer) };
    },
    jump: (ms) => {
      nowMs += ms;
      for (const timer of [...timers].filter(({ dueMs }) => dueMs <= nowMs)) {
        timers.delete(timer);
        timer.run();
      }
    },
    timerCount: () => timers.size,
  };
}

Deno.test("start() sets a single timer, even if it is called twice", () => {
  const clock = createJumpingClock();
  const metrics = createMetrics();

  metrics.start(clock);
  metrics.start(clock);

  assertEquals(clock.timerCount(), 1);
});

Deno.test("stop() cancels the timer", () => {
  const clock = createJumpingClock();
  const metrics = createMetrics();
  metrics.start(clock);
  clock.jump(SAMPLE_INTERVAL_MS);

  metrics.stop();

  assertEquals(clock.timerCount(), 0);
});

Deno.test("the event loop delay is the lateness of the timer", () => {
  const clock = createJumpingClock();
  const metrics = createMetrics();
  metrics.start(clock);

  // One sample is on time, and one is 300 ms late.
  clock.jump(SAMPLE_INTERVAL_MS);
  clock.jump(SAMPLE_INTERVAL_MS + 300);

  assertLines(render(metrics), [
    'pgraft_event_loop_delay_seconds_bucket{le="0.001"} 1',
    'pgraft_event_loop_delay_seconds_bucket{le="0.2"} 1',
    'pgraft_event_loop_delay_seconds_bucket{le="0.5"} 2',
    "pgraft_event_loop_delay_seconds_sum 0.3",
  ]);
});
