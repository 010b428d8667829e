import { Violation } from "./checks.ts";
import type { SimOperation } from "./machine.ts";
import type { SimCluster, SimNode } from "./node.ts";
import { chance, pickRandom, randomBetween, schedule, traceLine, type World } from "./world.ts";

/** A client's request. */
export type ClientInput =
  | { readonly kind: "put"; readonly value: number }
  | { readonly kind: "cas"; readonly expected: number; readonly value: number }
  | { readonly kind: "get" };

/** One call of a client on a register, for the checker. */
export interface ClientCall {
  readonly key: string;
  readonly input: ClientInput;
  readonly invokedAtMs: number;
  /** Infinity while the outcome is unknown. */
  returnedAtMs: number;
  /** The value of a get, or whether a compare-and-set succeeded (1 or 0). */
  output: number | null;
  /** The call definitely had no effect. */
  refused: boolean;
}

/** The clients' calls and results. */
export interface RaftSimClients {
  readonly calls: ClientCall[];
  /** Marks that were acknowledged. */
  readonly acknowledged: Set<number>;
  /** Marks that were certainly not applied. */
  readonly refused: Set<number>;
  nextValue: number;
  running: boolean;
}

/** How long a client waits for an answer. */
const CALL_TIMEOUT_MS = 3000;
/** The probability and size of a burst of concurrent calls. */
const BURST_RATIO = 0.01;
const BURST_CALLS = 20;
const KEYS = ["a", "b", "c"];
/** The maximum length of the history for the linearizability checker. */
const MAX_CALLS = 4000;

/** Starts clients that call one after the other until they are stopped. */
export function startRaftSimClients(cluster: SimCluster, count: number): RaftSimClients {
  const clients: RaftSimClients = {
    calls: [],
    acknowledged: new Set(),
    refused: new Set(),
    nextValue: 1,
    running: true,
  };
  for (let i = 0; i < count; i++) scheduleNextCall(cluster, clients);
  return clients;
}

function scheduleNextCall(cluster: SimCluster, clients: RaftSimClients): void {
  const { world } = cluster;
  const pauseMs = chance(world, 0.1) ? randomBetween(world, 20, 400) : randomBetween(world, 0, 10);
  schedule(world, pauseMs, () => {
    if (!clients.running) return;
    const node = pickRandom(world, [...cluster.nodes.values()]);
    const quiet = cluster.quietUntilMs > world.nowMs;
    if (quiet || !node?.driver || node.frozenUntilMs > world.nowMs) {
      scheduleNextCall(cluster, clients);
      return;
    }
    sendRandomCall(cluster, clients, node, once(() => scheduleNextCall(cluster, clients)));
    if (!chance(world, BURST_RATIO)) return;
    // A burst makes a partitioned leader's log longer than the others.
    for (let i = 0; i < BURST_CALLS; i++) mark(clients, node, () => {});
  });
}

function once(run: () => void): () => void {
  let ran = false;
  return () => {
    if (ran) return;
    ran = true;
    run();
  };
}

function sendRandomCall(cluster: SimCluster, clients: RaftSimClients, node: SimNode, next: () => void): void {
  const { world } = cluster;
  // A node that dies does not answer.
  schedule(world, CALL_TIMEOUT_MS * 1.5, next);
  const full = clients.calls.length >= MAX_CALLS;
  if (full || chance(world, 0.3)) mark(clients, node, next);
  else if (chance(world, 0.4)) get(cluster, clients, node, next);
  else put(cluster, clients, node, next);
}

function mark(clients: RaftSimClients, node: SimNode, next: () => void): void {
  const value = clients.nextValue++;
  const operation: SimOperation = { kind: "mark", mark: value };
  propose(node, operation, (outcome) => {
    if (outcome === "refused") clients.refused.add(value);
    else if (outcome !== "unknown") clients.acknowledged.add(value);
    next();
  });
}

function put(cluster: SimCluster, clients: RaftSimClients, node: SimNode, next: () => void): void {
  const { world } = cluster;
  const value = clients.nextValue++;
  const key = pickRandom(world, KEYS) ?? "a";
  const expected = node.machine.get(key);
  const input: ClientInput = chance(world, 0.3) ? { kind: "cas", expected, value } : { kind: "put", value };
  const call = invoke(world, clients, key, input);
  propose(node, { key, ...input }, (outcome) => {
    if (outcome === "refused") call.refused = true;
    else if (outcome !== "unknown") finish(world, call, outcome);
    next();
  });
}

function get(cluster: SimCluster, clients: RaftSimClients, node: SimNode, next: () => void): void {
  const { world } = cluster;
  const { driver, machine } = node;
  if (!driver) return;
  const key = pickRandom(world, KEYS) ?? "a";
  const call = invoke(world, clients, key, { kind: "get" });
  const committed = cluster.checks.committed.length;
  driver.reads.add(CALL_TIMEOUT_MS, (error) => {
    if (error) call.refused = true;
    else {
      checkRead(node, driver.applier.applied, committed);
      finish(world, call, machine.get(key));
    }
    next();
  });
}

/** The interval and duration of background reads. */
const WATCH_INTERVAL_MS = 40;
const WATCH_MS = 2000;

/** Sends background reads to every node for a while, and checks each result. */
export function startBackgroundReads(cluster: SimCluster, leftMs: number = WATCH_MS): void {
  if (leftMs <= 0) return;
  const { world, nodes } = cluster;
  for (const node of nodes.values()) sendBackgroundRead(cluster, node);
  schedule(world, randomBetween(world, 1, 2 * WATCH_INTERVAL_MS), () => {
    startBackgroundReads(cluster, leftMs - WATCH_INTERVAL_MS);
  });
}

function sendBackgroundRead(cluster: SimCluster, node: SimNode): void {
  const { driver } = node;
  if (!driver || node.frozenUntilMs > cluster.world.nowMs) return;
  const committed = cluster.checks.committed.length;
  driver.reads.add(CALL_TIMEOUT_MS, (error) => {
    if (!error) checkRead(node, driver.applier.applied, committed);
  });
}

/** A read must reflect all entries that were committed when it began, whichever keys they changed. */
function checkRead(node: SimNode, applied: number, committed: number): void {
  if (applied >= committed) return;
  throw new Violation(`Node ${node.id} reads at ${applied} what was asked when ${committed} was committed`);
}

function invoke(world: World, clients: RaftSimClients, key: string, input: ClientInput): ClientCall {
  const call: ClientCall = {
    key,
    input,
    invokedAtMs: world.nowMs,
    returnedAtMs: Infinity,
    output: null,
    refused: false,
  };
  clients.calls.push(call);
  return call;
}

function finish(world: World, call: ClientCall, output: number): void {
  call.returnedAtMs = world.nowMs;
  call.output = output;
  traceLine(world, () => `client ${JSON.stringify(call)}`);
}

type CallOutcome = number | "refused" | "unknown";

function propose(node: SimNode, operation: SimOperation, done: (outcome: CallOutcome) => void): void {
  const { driver } = node;
  if (!driver) return;
  const data = new TextEncoder().encode(JSON.stringify(operation));
  driver.proposals.add({ kind: "custom", data }, CALL_TIMEOUT_MS, (outcome) => {
    if ("result" in outcome) return done(outcome.result[0] ?? 0);
    const { code } = outcome;
    const certain = code === "busy" || code === "no_quorum" || code === "too_large";
    done(certain ? "refused" : "unknown");
  });
}
