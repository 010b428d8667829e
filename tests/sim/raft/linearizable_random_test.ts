/**
 * Tests the linearizability checker, which judges the Raft simulator's client histories, on generated histories of a
 * key-value store and of a log. An operation that never returned is "unknown": it may take effect at any later time, or
 * not at all. All seeds are arbitrary.
 *
 * `checkKv()` and `checkLog()` call `checkLinearizable()` with the model of a store and of a log. The generators and
 * the brute-force reference, `hasOrder()`, follow the tests.
 *
 * @module
 */
import { assert, assertEquals, assertGreater, assertStringIncludes } from "@std/assert";
import { type Random, randomBelow, seededRandom } from "../../../base/mod.ts";
import type { CompletedOperation, HistoryOperation, SequentialModel } from "./history.ts";
import { checkLinearizable } from "./linearizable.ts";
import {
  append,
  appendedAt,
  cas,
  changed,
  checkKv,
  checkLog,
  DELETE,
  DONE,
  entry,
  GET,
  type KvOperation,
  type LogOperation,
  NEVER,
  op,
  put,
  read,
  returned,
} from "./linearizable_histories.ts";
import {
  createKvModel,
  type KvInput,
  type KvOutput,
  type LogModelInput,
  type LogModelOutput,
} from "./linearizable_models.ts";

/** The inputs and outputs that small histories are drawn from. */
const KV_OPERATIONS: (readonly [KvInput, KvOutput])[] = [
  [put("a"), DONE],
  [put("b"), DONE],
  ...["a", "b", "a", "b", null].map((value) => [GET, returned(value)] as const),
  [cas("a", "b"), changed(true)],
  [cas("b", "a"), changed(true)],
  [cas("a", "b"), changed(false)],
  [cas(null, "a"), changed(true)],
  [DELETE, DONE],
  [DELETE, changed(true)],
  [DELETE, changed(false)],
];

const LOG_OPERATIONS: (readonly [LogModelInput, LogModelOutput])[] = [
  ...["a", "b", "c"].flatMap((value) => [
    [append(value), appendedAt(1)] as const,
    [append(value), appendedAt(2)] as const,
    [append(value), appendedAt(3)] as const,
    [read(1), entry(value)] as const,
  ]),
  [read(2), entry("a")],
  [read(2), entry(null)],
];

const SMALL_HISTORIES = 6000;

Deno.test("checkLinearizable() agrees with a brute-force search on small histories", async (t) => {
  const random = seededRandom(11);
  const verdictCounts = { linearizable: 0, illegal: 0 };

  await t.step("of a key-value store", () => {
    for (let count = 0; count < SMALL_HISTORIES; count++) {
      const history = randomHistory(random, KV_OPERATIONS);
      const expected = hasOrder(stepPlainKv, null, history) ? "linearizable" : "illegal";

      assertEquals(checkKv(history).type, expected, JSON.stringify(history));
      verdictCounts[expected] += 1;
    }
  });

  await t.step("of a log", () => {
    for (let count = 0; count < SMALL_HISTORIES; count++) {
      const history = randomHistory(random, LOG_OPERATIONS);
      const expected = hasOrder(stepPlainLog, [], history) ? "linearizable" : "illegal";

      assertEquals(checkLog(history).type, expected, JSON.stringify(history));
      verdictCounts[expected] += 1;
    }
  });

  await t.step("both verdicts were common", () => {
    assertGreater(verdictCounts.linearizable, 1000);
    assertGreater(verdictCounts.illegal, 1000);
  });
});

/** The size of a long history. One operation in 25 is unknown. */
const LONG = { operations: 10_000, clients: 20, unknownEvery: 25 };

for (const keys of [2, 10]) {
  Deno.test(`checkLinearizable() accepts a long history of a correct store with ${keys} keys`, () => {
    const history = correctKvHistory({ ...LONG, seed: keys, keys });

    assertEquals(checkKv(history).type, "linearizable");
  });
}

Deno.test("checkLinearizable() accepts a long history of a correct log", () => {
  const history = correctLogHistory({ ...LONG, seed: 3 });

  assertEquals(checkLog(history).type, "linearizable");
});

/** Makes a late read return the value that the first read of its key saw. */
function withStaleRead(
  history: readonly KvOperation[],
): { readonly history: KvOperation[]; readonly stale: CompletedOperation<KvInput, KvOutput> } {
  const reads = history.filter((item) => item.type === "completed").filter((item) =>
    item.output.type === "value" && item.output.value !== null
  );
  // Any read near the end would do.
  const late = reads.at(-20);
  const old = reads.find((item) => item.input.key === late?.input.key);
  assert(late !== undefined && old !== undefined);
  const stale = { ...late, output: old.output };
  return { history: history.map((item) => item === late ? stale : item), stale };
}

for (const keys of [3, 10]) {
  Deno.test(`checkLinearizable() points to the one stale read in a long history with ${keys} keys`, () => {
    const { history, stale } = withStaleRead(correctKvHistory({ ...LONG, seed: keys, keys }));

    const verdict = checkKv(history);

    assert(verdict.type === "illegal", verdict.type);
    assertStringIncludes(verdict.report, "one of these must come next");
    // `stuck` lists those operations.
    assert(verdict.deadEnd?.stuck.includes(stale), verdict.report);
  });
}

/** Moves the acknowledged appends from position `from` on to positions that are higher by `size`. */
function withGap(history: readonly LogOperation[], { from, size }: { from: number; size: number }): LogOperation[] {
  return history.map((item) => {
    if (item.type !== "completed" || item.output.type !== "appended" || item.output.position < from) return item;
    return { ...item, output: appendedAt(item.output.position + size) };
  });
}

Deno.test("checkLinearizable() rejects a long log with a gap that its unknown appends cannot fill", () => {
  // About half of the 10,000 operations are appends, and so about 200 are unknown appends.
  const history = withGap(correctLogHistory({ ...LONG, seed: 4 }), { from: 2000, size: 1000 });

  assertEquals(checkLog(history).type, "illegal");
});

Deno.test("checkLinearizable() gives up on each key whose search exceeds the limit", () => {
  const history = correctKvHistory({ ...LONG, operations: 500, seed: 1, keys: 2 });

  // Each key has about 250 operations, far more than the search may visit. The checker calls a key a partition.
  const verdict = checkLinearizable(createKvModel(history), history, { maxConfigurations: 20 });

  assertEquals(verdict, { type: "unknown", partitions: ["k0", "k1"] });
});

/** The reference checker. It tries every order, which is feasible only for a few operations. */
function hasOrder<S, I, O>(
  step: SequentialModel<S, I, O>["step"],
  state: S,
  rest: readonly HistoryOperation<I, O>[],
): boolean {
  const completed = rest.filter((item) => item.type === "completed");
  if (completed.length === 0) return true;
  const latest = Math.min(...completed.map((item) => item.returnedAt));
  return rest.some((operation) => {
    if (operation.calledAt > latest) return false;
    const { type, input } = operation;
    const output = type === "completed" ? operation.output : undefined;
    const next = step(state, input, output);
    const others = rest.filter((item) => item !== operation);
    return next !== null && hasOrder(step, next.state, others);
  });
}

/** A naive log, as the reference for the optimized model. */
function stepPlainLog(
  state: readonly string[],
  input: LogModelInput,
  output: LogModelOutput | undefined,
): { readonly state: readonly string[] } | null {
  const correct = input.type === "append" ? appendedAt(state.length + 1) : entry(state[input.position - 1] ?? null);
  if (output && JSON.stringify(output) !== JSON.stringify(correct)) return null;
  return { state: input.type === "append" ? [...state, input.value] : state };
}

/** A naive store with one key. Like `stepPlainLog()`, it returns null if the output is impossible. */
function stepPlainKv(
  state: string | null,
  input: KvInput,
  output: KvOutput | undefined,
): { readonly state: string | null } | null {
  const matches = (correct: KvOutput): boolean =>
    output === undefined || JSON.stringify(output) === JSON.stringify(correct);
  switch (input.type) {
    case "get":
      return matches(returned(state)) ? { state } : null;
    case "put":
      return matches(DONE) ? { state: input.value } : null;
    case "delete":
      return matches(DONE) || matches(changed(state !== null)) ? { state: null } : null;
    case "compare_and_set": {
      const equal = state === input.expected;
      if (!matches(changed(equal))) return null;
      return { state: equal ? input.value : state };
    }
  }
}

function pick<T>(random: Random, values: readonly T[]): T {
  const value = values[randomBelow(random, values.length)];
  assert(value !== undefined);
  return value;
}

/** Two to seven overlapping operations, a fifth of them unknown, whose results may or may not be consistent. */
function randomHistory<I, O>(random: Random, operations: readonly (readonly [I, O])[]): HistoryOperation<I, O>[] {
  return Array.from({ length: 2 + randomBelow(random, 6) }, () => {
    const [input, output] = pick(random, operations);
    const calledAt = randomBelow(random, 12);
    const returnedAt = randomBelow(random, 5) === 0 ? NEVER : calledAt + randomBelow(random, 8);
    return op(calledAt, returnedAt, input, output);
  });
}

/** The shape of a generated history. */
interface RunOptions {
  readonly seed: number;
  readonly operations: number;
  readonly clients: number;
  /** One operation in so many has an unknown outcome. */
  readonly unknownEvery: number;
}

/** Simulates clients of a correct object. Each operation takes effect at a random moment while it runs. */
function simulateClients<I, O>(
  random: Random,
  options: RunOptions,
  nextInput: (count: number) => I,
  execute: (input: I) => O,
): HistoryOperation<I, O>[] {
  const { operations, clients, unknownEvery } = options;
  const calls = Array.from({ length: operations }, (_, count) => {
    const isUnknown = randomBelow(random, unknownEvery) === 0;
    return { client: count % clients, count, isUnknown };
  });
  const freeAt = new Float64Array(clients);
  const timed = calls.map((call) => {
    const calledAt = (freeAt[call.client] ?? 0) + random.next();
    // One call in 50 is 30 times slower, and so overlaps with many others.
    const slow = randomBelow(random, 50) === 0 ? 30 : 1;
    const effectAt = calledAt + random.next() * slow;
    const returnedAt = effectAt + random.next() * slow;
    freeAt[call.client] = returnedAt;
    return { ...call, calledAt, effectAt, returnedAt };
  });
  return timed.sort((a, b) => a.effectAt - b.effectAt).map(({ client, count, isUnknown, calledAt, returnedAt }) => {
    const input = nextInput(count);
    // Half of the unknown operations never take effect.
    const isLost = isUnknown && randomBelow(random, 2) === 0;
    if (isLost) return { type: "unknown", client, input, calledAt };
    const output = execute(input);
    if (isUnknown) return { type: "unknown", client, input, calledAt };
    return { type: "completed", client, input, output, calledAt, returnedAt };
  });
}

/** A history of 40% reads, 40% puts, 10% deletes and 10% compare-and-sets, on the keys "k0", "k1" and so on. */
function correctKvHistory({ keys, ...options }: RunOptions & { readonly keys: number }): KvOperation[] {
  const random = seededRandom(options.seed);
  const values = new Map<string, string>();
  const nextInput = (count: number): KvInput => {
    const key = `k${randomBelow(random, keys)}`;
    const value = `v${count}`;
    const roll = randomBelow(random, 10);
    if (roll < 4) return { type: "get", key };
    if (roll < 8) return { type: "put", key, value };
    if (roll < 9) return { type: "delete", key };
    const expected = values.get(key) ?? null;
    return { type: "compare_and_set", key, expected, value };
  };
  return simulateClients(random, options, nextInput, (input): KvOutput => {
    const { key } = input;
    const before = values.get(key) ?? null;
    if (input.type === "get") return returned(before);
    if (input.type === "delete") return changed(values.delete(key));
    if (input.type === "compare_and_set" && before !== input.expected) {
      return changed(false);
    }
    if (input.value !== null) values.set(key, input.value);
    return input.type === "put" ? DONE : changed(true);
  });
}

/** A history of as many appends as reads. Some reads are beyond the end of the log. */
function correctLogHistory(options: RunOptions): LogOperation[] {
  const random = seededRandom(options.seed);
  const values: string[] = [];
  const nextInput = (count: number): LogModelInput =>
    randomBelow(random, 2) === 0 ? append(`v${count}`) : read(1 + randomBelow(random, values.length + 2));
  return simulateClients(random, options, nextInput, (input): LogModelOutput => {
    if (input.type === "read") return entry(values[input.position - 1] ?? null);
    values.push(input.value);
    return appendedAt(values.length);
  });
}
