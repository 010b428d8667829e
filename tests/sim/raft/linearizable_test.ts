/**
 * Tests the linearizability checker, which judges the Raft simulator's client histories, on handwritten histories.
 *
 * A history is a list of `op(calledAt, returnedAt, input, output)`. An operation that `NEVER` returned is "unknown": it
 * may take effect at any later time, or not at all. `checkKv()` checks against a key-value store, where the key is "k"
 * unless one is given, and `cas(expected, value)` is a compare-and-set. `checkLog()` checks against a log whose first
 * position is 1. Both call `checkLinearizable()` with that model.
 *
 * @module
 */
import { assert, assertEquals } from "@std/assert";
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
  NEVER,
  op,
  put,
  read,
  returned,
} from "./linearizable_histories.ts";

Deno.test("checkLinearizable() accepts an empty history", () => {
  const verdict = checkKv([]);

  assertEquals(verdict.type, "linearizable");
});

Deno.test("checkLinearizable() accepts a read of a missing key", () => {
  const verdict = checkKv([
    op(1, 2, GET, returned(null)),
  ]);

  assertEquals(verdict.type, "linearizable");
});

Deno.test("checkLinearizable() accepts reads that see a concurrent put", () => {
  const verdict = checkKv([
    op(1, 9, put("a"), DONE),
    op(2, 3, GET, returned("a")),
    op(4, 5, GET, returned("a")),
  ]);

  assertEquals(verdict.type, "linearizable");
});

Deno.test("checkLinearizable() rejects a read of an older value than an earlier read saw", () => {
  const verdict = checkKv([
    op(1, 9, put("a"), DONE),
    op(2, 3, GET, returned("a")),
    op(4, 5, GET, returned(null)),
  ]);

  assertEquals(verdict.type, "illegal");
});

Deno.test("checkLinearizable() rejects a read of an overwritten value", () => {
  const verdict = checkKv([
    op(1, 2, put("a"), DONE),
    op(3, 4, put("b"), DONE),
    op(5, 6, GET, returned("a")),
  ]);

  assertEquals(verdict.type, "illegal");
});

Deno.test("checkLinearizable() accepts a read that misses a put that returns just as it begins", () => {
  const verdict = checkKv([
    op(1, 2, put("a"), DONE),
    op(2, 3, GET, returned(null)),
  ]);

  assertEquals(verdict.type, "linearizable");
});

Deno.test("checkLinearizable() rejects two successful compare-and-sets of the same value", () => {
  const verdict = checkKv([
    op(1, 2, put("0"), DONE),
    op(3, 8, cas("0", "1"), changed(true)),
    op(4, 7, cas("0", "2"), changed(true)),
  ]);

  assertEquals(verdict.type, "illegal");
});

Deno.test("checkLinearizable() rejects a read of a value that nobody wrote", () => {
  const verdict = checkKv([
    op(1, 2, put("a"), DONE),
    op(3, 4, GET, returned("z")),
  ]);

  assertEquals(verdict.type, "illegal");
});

Deno.test("checkLinearizable() rejects an effect of a failed compare-and-set", () => {
  const verdict = checkKv([
    op(1, 2, put("a"), DONE),
    op(3, 4, cas("b", "c"), changed(false)),
    op(5, 6, GET, returned("c")),
  ]);

  assertEquals(verdict.type, "illegal");
});

Deno.test("checkLinearizable() rejects a put that took effect twice", () => {
  const verdict = checkKv([
    op(1, 2, put("a"), DONE),
    op(3, 4, put("b"), DONE),
    op(5, 6, GET, returned("b")),
    op(7, 8, GET, returned("a")),
  ]);

  assertEquals(verdict.type, "illegal");
});

Deno.test("checkLinearizable() accepts an unknown put that took effect late", () => {
  const verdict = checkKv([
    op(1, NEVER, put("a")),
    op(2, 3, put("b"), DONE),
    op(4, 5, GET, returned("b")),
    op(6, 7, GET, returned("a")),
  ]);

  assertEquals(verdict.type, "linearizable");
});

Deno.test("checkLinearizable() accepts an unknown put that never took effect", () => {
  const verdict = checkKv([
    op(1, NEVER, put("a")),
    op(2, 3, GET, returned(null)),
    op(4, 5, GET, returned(null)),
  ]);

  assertEquals(verdict.type, "linearizable");
});

Deno.test("checkLinearizable() rejects an unknown put that took effect twice", () => {
  const verdict = checkKv([
    op(1, NEVER, put("a")),
    op(2, 3, GET, returned("a")),
    op(4, 5, put("b"), DONE),
    op(6, 7, GET, returned("a")),
  ]);

  assertEquals(verdict.type, "illegal");
});

Deno.test("checkLinearizable() rejects an unknown put that took effect before its call", () => {
  const verdict = checkKv([
    op(1, 2, GET, returned("a")),
    op(3, NEVER, put("a")),
  ]);

  assertEquals(verdict.type, "illegal");
});

Deno.test("checkLinearizable() accepts two unknown operations that build on each other", () => {
  const verdict = checkKv([
    op(1, NEVER, put("a")),
    op(2, NEVER, cas("a", "b")),
    op(3, 4, GET, returned("b")),
  ]);

  assertEquals(verdict.type, "linearizable");
});

Deno.test("checkLinearizable() accepts unknown operations whose order only a later read shows", () => {
  // The compare-and-set must explain the first read, because only the put can explain the second.
  const verdict = checkKv([
    op(1, NEVER, put("a")),
    op(2, NEVER, cas(null, "a")),
    op(3, 4, GET, returned("a")),
    op(5, 6, put("b"), DONE),
    op(7, 8, GET, returned("a")),
  ]);

  assertEquals(verdict.type, "linearizable");
});

Deno.test("checkLinearizable() accepts a put that seems redundant at first, but explains a later read", () => {
  // The second put of "a" must take effect after the put of "b".
  const verdict = checkKv([
    op(1, 2, put("a"), DONE),
    op(3, 9, put("a"), DONE),
    op(4, 8, put("b"), DONE),
    op(5, 6, GET, returned("b")),
    op(10, 11, GET, returned("a")),
  ]);

  assertEquals(verdict.type, "linearizable");
});

Deno.test("checkLinearizable() rejects a delete that reports a change to a missing key", () => {
  const verdict = checkKv([
    op(1, 2, put("a"), DONE),
    op(3, 4, DELETE, changed(true)),
    op(5, 6, DELETE, changed(true)),
  ]);

  assertEquals(verdict.type, "illegal");
});

Deno.test("checkLinearizable() accepts a read that does not see a put to another key", () => {
  const verdict = checkKv([
    op(1, 2, { type: "put", key: "x", value: "a" }, DONE),
    op(3, 4, { type: "get", key: "y" }, returned(null)),
  ]);

  assertEquals(verdict.type, "linearizable");
});

Deno.test("checkLinearizable() accepts appends and reads of a log in turn", () => {
  const verdict = checkLog([
    op(1, 2, append("a"), appendedAt(1)),
    op(3, 4, append("b"), appendedAt(2)),
    op(5, 6, read(1), entry("a")),
    op(7, 8, read(2), entry("b")),
    op(9, 10, read(3), entry(null)),
  ]);

  assertEquals(verdict.type, "linearizable");
});

Deno.test("checkLinearizable() rejects two appends at one position", () => {
  const verdict = checkLog([
    op(1, 5, append("a"), appendedAt(1)),
    op(2, 6, append("b"), appendedAt(1)),
  ]);

  assertEquals(verdict.type, "illegal");
});

Deno.test("checkLinearizable() rejects an append that was applied twice", () => {
  const verdict = checkLog([
    op(1, 2, append("a"), appendedAt(1)),
    op(3, 4, read(2), entry("a")),
  ]);

  assertEquals(verdict.type, "illegal");
});

Deno.test("checkLinearizable() rejects an unknown append that would have to fill two gaps", () => {
  const verdict = checkLog([
    op(1, NEVER, append("a")),
    op(2, 3, append("b"), appendedAt(2)),
    op(4, 5, append("c"), appendedAt(4)),
  ]);

  assertEquals(verdict.type, "illegal");
});

Deno.test("checkLinearizable() accepts unknown appends that fill the gaps in the order that a read shows", () => {
  const verdict = checkLog([
    op(1, NEVER, append("a")),
    op(2, NEVER, append("b")),
    op(3, 4, append("c"), appendedAt(2)),
    op(5, 6, append("d"), appendedAt(4)),
    op(7, 8, read(1), entry("b")),
  ]);

  assertEquals(verdict.type, "linearizable");
});

Deno.test("checkLinearizable() rejects positions that contradict the order in time", () => {
  const verdict = checkLog([
    op(1, 2, append("a"), appendedAt(2)),
    op(3, 4, append("b"), appendedAt(1)),
  ]);

  assertEquals(verdict.type, "illegal");
});

Deno.test("checkLinearizable() rejects the loss of an acknowledged entry", () => {
  const verdict = checkLog([
    op(1, 2, append("a"), appendedAt(1)),
    op(3, 4, read(1), entry(null)),
  ]);

  assertEquals(verdict.type, "illegal");
});

Deno.test("checkLinearizable() rejects an entry that changes between two reads", () => {
  const verdict = checkLog([
    op(1, NEVER, append("a")),
    op(2, NEVER, append("b")),
    op(3, 4, read(1), entry("a")),
    op(5, 6, read(1), entry("b")),
  ]);

  assertEquals(verdict.type, "illegal");
});

Deno.test("checkLinearizable() reports the shortest illegal prefix", () => {
  const verdict = checkKv([
    op(1, 2, put("a"), DONE),
    op(3, 4, put("b"), DONE),
    op(5, 6, GET, returned("a")),
    op(7, NEVER, put("c")),
    op(8, 9, GET, returned("z")),
  ]);

  // The report ends at the stale read, before the last two operations. A client is named after the time of its call.
  assert(verdict.type === "illegal");
  assertEquals(
    verdict.report,
    `The history of "k" is not linearizable. In this order it can be explained:
  [1, 2] client 1: put(k, "a") -> done
  [3, 4] client 3: put(k, "b") -> done
Then the state is a value that nobody saw, and one of these must come next, but cannot:
  [5, 6] client 5: get(k) -> "a"`,
  );
});
