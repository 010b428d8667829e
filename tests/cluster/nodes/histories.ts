/**
 * Records what concurrent clients of the key-value store and the log observe, and checks it for linearizability.
 *
 * A history is a list of operations, each with its input, its output, and the times of its call and its return. It is
 * linearizable if a single copy of the data, which applies each operation at an instant between those times, could have
 * produced it. A request is `ok`, `refused` (it had no effect), or `unknown` (it may take effect at any later time).
 *
 * @module
 */
import { assert, assertEquals } from "@std/assert";
import { setTimeout as delay } from "node:timers/promises";
import { present, type Random, randomBelow, seededRandom } from "../../../base/mod.ts";
import {
  type ClusterNode,
  mapResult,
  NodeClient,
  type NodeClientResult,
  type NodeCluster,
  until,
} from "../../kits/nodes/mod.ts";
import { logOf } from "../../kits/nodes/node_kit.ts";
import {
  checkLinearizable,
  createKvModel,
  createLogModel,
  type HistoryOperation,
  type KvInput,
  type KvOutput,
  type LogModelInput,
  type LogModelOutput,
} from "../../sim/raft/mod.ts";

/** After this timeout, an operation's outcome is unknown. */
const ANSWER_TIMEOUT_MS = 1000;
/** The pause after a failure. Immediate retries would take CPU time from the nodes. */
const BACKOFF_MS = 20;
/** Few keys, so that the clients conflict. */
const KEYS = ["a", "b", "c"];
/** A client's ID is its node's ID plus one of these. It also seeds the client's random choices. */
const CLIENT_ID_OFFSETS = { firstKv: 0, secondKv: 10, log: 20, finalReads: 100 };

const NOT_FOUND = 404;
const PRECONDITION_FAILED = 412;

/** The clients' operations, with their results and times. */
export interface Histories {
  readonly kv: HistoryOperation<KvInput, KvOutput>[];
  readonly log: HistoryOperation<LogModelInput, LogModelOutput>[];
}

/** A fault's name, and a function that injects the fault and waits until clients are served again. */
export type Fault = readonly [name: string, inject: (cluster: NodeCluster, histories: Histories) => Promise<void>];

/** Sends one request, and records it unless it was refused. Returns its output, or null if it has none. */
async function record<I, O>(
  history: HistoryOperation<I, O>[],
  client: number,
  input: I,
  send: () => Promise<NodeClientResult<O>>,
): Promise<O | null> {
  const calledAt = performance.now();
  const answer = await send();
  if (answer.kind === "ok") {
    const returnedAt = performance.now();
    const output = answer.value;
    history.push({ type: "completed", client, input, output, calledAt, returnedAt });
    return output;
  }
  if (answer.kind === "unknown") {
    history.push({ type: "unknown", client, input, calledAt });
  }
  return null;
}

/** Sends an operation on the key-value store, and translates the response into the output of the checker's model. */
async function sendKv(client: NodeClient, input: KvInput): Promise<NodeClientResult<KvOutput>> {
  switch (input.type) {
    case "get":
      return mapResult(await client.get(input.key), (found) => ({ type: "value", value: found?.value ?? null }));
    case "put":
      return mapResult(await client.put(input.key, input.value), () => ({ type: "done" }));
    case "delete":
      throw new Error("No client deletes");
    case "compare_and_set": {
      const { key, expected, value } = input;
      // Revision 0 means that the key must not exist.
      const condition = expected === null ? { if_revision: 0 } : { if_value: expected };
      const answer = await client.request("PUT", `/v1/kv/${key}`, { value: value ?? "", ...condition });
      if (answer.kind === "refused" && answer.status === PRECONDITION_FAILED) {
        const output = { type: "changed", changed: false } as const;
        return { kind: "ok", status: answer.status, value: output };
      }
      return mapResult(answer, () => ({ type: "changed", changed: true }));
    }
  }
}

/** Like {@linkcode sendKv}, for an operation on the log. */
async function sendLog(client: NodeClient, input: LogModelInput): Promise<NodeClientResult<LogModelOutput>> {
  if (input.type === "append") {
    return mapResult(await client.append(input.value), (position) => ({ type: "appended", position }));
  }
  const answer = await client.request("GET", `/v1/log/${input.position}`);
  if (answer.kind === "refused" && answer.status === NOT_FOUND) {
    return { kind: "ok", status: answer.status, value: { type: "entry", value: null } };
  }
  return mapResult(answer, (value) => ({ type: "entry", value: (value as { data: string }).data }));
}

/** Picks a random operation. A compare-and-set expects the value that the client saw last, so that it can succeed. */
function nextKvInput(random: Random, value: string, lastSeen: ReadonlyMap<string, string | null>): KvInput {
  const key = present(KEYS[randomBelow(random, KEYS.length)], "key");
  // 40% reads, 30% writes, 30% compare-and-set.
  const choice = randomBelow(random, 10);
  if (choice < 4) return { type: "get", key };
  if (choice < 7) return { type: "put", key, value };
  const expected = lastSeen.get(key) ?? null;
  return { type: "compare_and_set", key, expected, value };
}

function clientOf({ api, token }: ClusterNode): NodeClient {
  return new NodeClient({ api, token, timeoutMs: ANSWER_TIMEOUT_MS });
}

/** Runs random key-value operations through one node while `isRunning()`. Every written value is unique. */
async function runKvClient(
  histories: Histories,
  id: number,
  node: ClusterNode,
  isRunning: () => boolean,
): Promise<void> {
  using client = clientOf(node);
  const random = seededRandom(id);
  const lastSeen = new Map<string, string | null>();
  for (let n = 0; isRunning(); n++) {
    const input = nextKvInput(random, `${id}.${n}`, lastSeen);
    const output = await record(histories.kv, id, input, () => sendKv(client, input));
    if (output === null) await delay(BACKOFF_MS);
    else if (output.type === "value") lastSeen.set(input.key, output.value);
    else if (input.type === "put" || input.type === "compare_and_set") lastSeen.set(input.key, input.value);
  }
}

/** Appends to the log, or reads one of the three positions after the last that it knows, where appends race with it. */
async function runLogClient(
  histories: Histories,
  id: number,
  node: ClusterNode,
  isRunning: () => boolean,
): Promise<void> {
  using client = clientOf(node);
  const random = seededRandom(id);
  let end = 0;
  for (let n = 0; isRunning(); n++) {
    const input: LogModelInput = randomBelow(random, 2) === 0
      ? { type: "append", value: `${id}.${n}` }
      : { type: "read", position: end + 1 + randomBelow(random, 3) };
    const output = await record(histories.log, id, input, () => sendLog(client, input));
    if (output?.type === "appended") end = output.position;
    if (output?.type === "entry" && output.value !== null) end += 1;
    if (output === null) await delay(BACKOFF_MS);
  }
}

/** Waits until `count` more operations are recorded. */
export async function waitForOperations({ kv, log }: Histories, count: number): Promise<void> {
  const target = kv.length + log.length + count;
  await until(() => kv.length + log.length >= target || null, { what: `${count} more operations are answered` });
}

/** Reads every key through every node, so that a write that was lost late also shows in the history. */
async function recordFinalReads(cluster: NodeCluster, histories: Histories): Promise<void> {
  for (const { id, client } of cluster.nodes) {
    for (const key of KEYS) {
      const input = { type: "get", key } as const;
      const output = await record(histories.kv, CLIENT_ID_OFFSETS.finalReads + id, input, () => sendKv(client, input));
      assert(output !== null, `node ${id} does not answer`);
    }
  }
}

function assertLinearizable({ kv, log }: Histories): void {
  const kvVerdict = checkLinearizable(createKvModel(kv), kv);
  if (kvVerdict.type === "illegal") throw new Error(kvVerdict.report);
  assertEquals(kvVerdict.type, "linearizable");

  const logVerdict = checkLinearizable(createLogModel(log), log);
  if (logVerdict.type === "illegal") throw new Error(logVerdict.report);
  assertEquals(logVerdict.type, "linearizable");
}

/** Asserts that all nodes have the same log, with every acknowledged entry at its reported position. */
async function assertSameLogs(cluster: NodeCluster, { log }: Histories): Promise<void> {
  const [first = [], ...others] = await until(async () => {
    const logs = await Promise.all(cluster.nodes.map(logOf));
    return new Set(logs.map((entries) => entries.length)).size === 1 ? logs : null;
  }, { what: "all nodes have applied the same log" });
  for (const other of others) assertEquals(other, first);

  for (const operation of log) {
    if (operation.type !== "completed") continue;
    const { input, output } = operation;
    if (input.type !== "append" || output.type !== "appended") continue;
    // Positions count from 1.
    assertEquals(first[output.position - 1], input.value);
  }
}

/**
 * Runs clients against every node while injecting faults, then checks that the histories are linearizable.
 *
 * @param faults The faults to inject, in order.
 */
export async function checkHistories(cluster: NodeCluster, faults: readonly Fault[]): Promise<void> {
  const histories: Histories = { kv: [], log: [] };
  let running = true;
  const isRunning = (): boolean => running;

  const clients = cluster.nodes.flatMap((node) => [
    runKvClient(histories, CLIENT_ID_OFFSETS.firstKv + node.id, node, isRunning),
    runKvClient(histories, CLIENT_ID_OFFSETS.secondKv + node.id, node, isRunning),
    runLogClient(histories, CLIENT_ID_OFFSETS.log + node.id, node, isRunning),
  ]);

  try {
    for (const [what, inject] of faults) {
      await inject(cluster, histories).catch((cause) => {
        throw new Error(`While ${what}`, { cause });
      });
    }
  } finally {
    running = false;
    await Promise.all(clients);
  }

  await cluster.ready();
  await recordFinalReads(cluster, histories);

  assertLinearizable(histories);
  await assertSameLogs(cluster, histories);
}
