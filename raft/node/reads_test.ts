// A node's pending linearizable reads. `takeRequest(nowMs)` batches them into a request for the leader, which confirms
// it with a log index. `answer(appliedIndex)` completes the reads whose index is applied, and
// `sweep(nowMs, resendAfterMs)` handles timeouts. All reads are added at time 0.

import { assertEquals } from "@std/assert";
import { present } from "../../base/mod.ts";
import type { DriverPorts } from "./driver_ports.ts";
import { Reads } from "./reads.ts";

const RESEND_AFTER_MS = 1000;
const LONG_TIMEOUT_MS = 5000;
/** An arbitrary log index. */
const READ_INDEX = 7;

function createReads(): Reads {
  const portsThatReadsUse = { nowMs: () => 0, wake: () => {} } as DriverPorts;
  const firstRequestId = 1;
  return new Reads(portsThatReadsUse, firstRequestId);
}

/** Adds a read. Its `state` changes from "pending" to "done" or an error code. */
function addRead(reads: Reads, { timeoutMs = LONG_TIMEOUT_MS } = {}): { state: string } {
  const read = { state: "pending" };
  reads.add(timeoutMs, (error) => {
    assertEquals(read.state, "pending", "a read completes only once");
    read.state = error?.code ?? "done";
  });
  return read;
}

/** Sends the reads that are waiting, and returns the request's ID. */
function sendRequest(reads: Reads, { nowMs = 0 } = {}): number {
  return present(reads.takeRequest(nowMs), "a request");
}

function confirm(reads: Reads, requestId: number, index: number): void {
  reads.onOutcome({ kind: "ready", requestId, index });
}

Deno.test("Reads completes a confirmed read only once its index is applied", () => {
  const reads = createReads();
  const read = addRead(reads);
  confirm(reads, sendRequest(reads), READ_INDEX);

  reads.answer(READ_INDEX - 1);
  assertEquals(read.state, "pending");

  reads.answer(READ_INDEX);
  assertEquals(read.state, "done");
});

Deno.test("Reads fails an unconfirmed read with no_quorum after its timeout", () => {
  const reads = createReads();
  const read = addRead(reads, { timeoutMs: 100 });
  sendRequest(reads);

  reads.sweep(99, RESEND_AFTER_MS);
  assertEquals(read.state, "pending");

  // A sweep within 20 ms of the previous one would be skipped.
  reads.sweep(130, RESEND_AFTER_MS);
  assertEquals(read.state, "no_quorum");
  assertEquals(reads.size, 0);
});

Deno.test("Reads fails a confirmed read as busy if its index is not applied within its own timeout", () => {
  const reads = createReads();
  const impatient = addRead(reads, { timeoutMs: 100 });
  const patient = addRead(reads, { timeoutMs: 500 });
  confirm(reads, sendRequest(reads), READ_INDEX);

  reads.sweep(130, RESEND_AFTER_MS);
  assertEquals(impatient.state, "busy");
  assertEquals(patient.state, "pending");

  reads.answer(READ_INDEX);
  assertEquals(impatient.state, "busy");
  assertEquals(patient.state, "done");
});

Deno.test("Reads resends a request whose response is overdue", () => {
  const reads = createReads();
  const read = addRead(reads);
  sendRequest(reads);

  const nowMs = RESEND_AFTER_MS;
  reads.sweep(nowMs, RESEND_AFTER_MS);
  confirm(reads, sendRequest(reads, { nowMs }), READ_INDEX);
  reads.answer(READ_INDEX);

  assertEquals(read.state, "done");
});

Deno.test("Reads applies a confirmation to earlier requests too", () => {
  const reads = createReads();
  const completed: string[] = [];
  reads.add(LONG_TIMEOUT_MS, () => completed.push("earlier"));
  sendRequest(reads);
  reads.add(LONG_TIMEOUT_MS, () => completed.push("confirmed"));
  confirm(reads, sendRequest(reads), READ_INDEX);

  reads.answer(READ_INDEX - 1);
  assertEquals(completed, []);

  reads.answer(READ_INDEX);
  assertEquals(completed, ["earlier", "confirmed"]);
});

Deno.test("Reads never applies a confirmation to a later request, even if it arrives out of order", () => {
  const reads = createReads();
  addRead(reads);
  const firstRequest = sendRequest(reads);
  addRead(reads);
  const secondRequest = sendRequest(reads);
  const last = addRead(reads);
  const lastRequest = sendRequest(reads);
  const laterIndex = READ_INDEX + 1;

  confirm(reads, secondRequest, READ_INDEX);
  confirm(reads, firstRequest, laterIndex);
  reads.answer(laterIndex);
  assertEquals(last.state, "pending");

  confirm(reads, lastRequest, laterIndex);
  reads.answer(laterIndex);
  assertEquals(last.state, "done");
});
