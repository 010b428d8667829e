import { assertEquals } from "@std/assert";
import { Reads } from "./reads.ts";
import type { DriverPorts } from "./driver_ports.ts";

const RESEND_AFTER_MS = 1000;
const PORTS = { nowMs: () => 0, wake: () => {} } as DriverPorts;

/** Adds a read that records its outcome: an error code, or "read" on success. */
function addRead(reads: Reads, outcomes: string[], deadlineMs: number): void {
  reads.add(deadlineMs, (error) => outcomes.push(error?.code ?? "read"));
}

Deno.test("Reads.sweep() fails a read at its deadline, even if its request is in flight", () => {
  const reads = new Reads(PORTS, 1);
  const outcomes: string[] = [];
  addRead(reads, outcomes, 100);
  reads.takeRequest(0);

  reads.sweep(99, RESEND_AFTER_MS);
  assertEquals(outcomes, []);
  reads.sweep(130, RESEND_AFTER_MS);
  assertEquals(outcomes, ["no_quorum"]);
  assertEquals(reads.size, 0);
});

Deno.test("Reads.sweep() fails a confirmed read as busy if its index is not applied in time", () => {
  const reads = new Reads(PORTS, 1);
  const outcomes: string[] = [];
  addRead(reads, outcomes, 100);
  addRead(reads, outcomes, 500);
  reads.takeRequest(0);
  reads.onOutcome({ kind: "ready", requestId: 1, index: 7 });

  reads.sweep(130, RESEND_AFTER_MS);
  assertEquals(outcomes, ["busy"]);
  reads.answer(7);
  assertEquals(outcomes, ["busy", "read"]);
});

Deno.test("Reads.sweep() resends a request whose response is overdue", () => {
  const reads = new Reads(PORTS, 1);
  const outcomes: string[] = [];
  addRead(reads, outcomes, 5000);
  reads.takeRequest(0);

  reads.sweep(1000, RESEND_AFTER_MS);
  const again = reads.takeRequest(1000);
  reads.onOutcome({ kind: "ready", requestId: again ?? 0, index: 7 });
  reads.answer(7);
  assertEquals(outcomes, ["read"]);
});

Deno.test("Reads.onOutcome() also confirms earlier requests, but not later ones", () => {
  const reads = new Reads(PORTS, 1);
  const outcomes: string[] = [];

  for (const name of ["lost", "answered", "later"]) {
    reads.add(5000, () => outcomes.push(name));
    reads.takeRequest(0);
  }
  reads.onOutcome({ kind: "ready", requestId: 2, index: 7 });
  reads.answer(6);
  assertEquals(outcomes, []);

  reads.answer(7);
  assertEquals(outcomes, ["lost", "answered"]);

  // The late response to the first request does not confirm the third.
  reads.onOutcome({ kind: "ready", requestId: 1, index: 8 });
  reads.answer(8);
  assertEquals(outcomes.length, 2);

  reads.onOutcome({ kind: "ready", requestId: 3, index: 8 });
  reads.answer(8);
  assertEquals(outcomes, ["lost", "answered", "later"]);
});
