import { assertEquals } from "@std/assert";
import { Reads } from "./reads.ts";
import type { DriverPorts } from "./driver_ports.ts";

const RESEND_AFTER_MS = 1000;
const PORTS = { nowMs: () => 0, wake: () => {} } as DriverPorts;

function add(reads: Reads, ends: string[], deadlineMs: number): void {
  reads.add(deadlineMs, (error) => ends.push(error?.code ?? "read"));
}

Deno.test("Reads.sweep() ends a read at its deadline, also when its request is under way", () => {
  const reads = new Reads(PORTS, 1);
  const ends: string[] = [];
  add(reads, ends, 100);
  reads.takeRequest(0);

  reads.sweep(99, RESEND_AFTER_MS);
  assertEquals(ends, []);
  reads.sweep(130, RESEND_AFTER_MS);
  assertEquals(ends, ["no_quorum"]);
  assertEquals(reads.size, 0);
});

Deno.test("Reads.sweep() ends a confirmed read that the machine does not catch up with", () => {
  const reads = new Reads(PORTS, 1);
  const ends: string[] = [];
  add(reads, ends, 100);
  add(reads, ends, 500);
  reads.takeRequest(0);
  reads.onOutcome({ kind: "ready", requestId: 1, index: 7 });

  reads.sweep(130, RESEND_AFTER_MS);
  assertEquals(ends, ["busy"]);
  reads.answer(7);
  assertEquals(ends, ["busy", "read"]);
});

Deno.test("Reads.sweep() asks again when the answer seems lost", () => {
  const reads = new Reads(PORTS, 1);
  const ends: string[] = [];
  add(reads, ends, 5000);
  reads.takeRequest(0);

  reads.sweep(1000, RESEND_AFTER_MS);
  const again = reads.takeRequest(1000);
  reads.onOutcome({ kind: "ready", requestId: again ?? 0, index: 7 });
  reads.answer(7);
  assertEquals(ends, ["read"]);
});

Deno.test("Reads.onOutcome() answers what was asked before as well, and nothing that was asked later", () => {
  const reads = new Reads(PORTS, 1);
  const ends: string[] = [];
  for (const name of ["lost", "answered", "later"]) {
    reads.add(5000, () => ends.push(name));
    reads.takeRequest(0);
  }
  reads.onOutcome({ kind: "ready", requestId: 2, index: 7 });
  reads.answer(6);
  assertEquals(ends, []);
  reads.answer(7);
  assertEquals(ends, ["lost", "answered"]);
  reads.onOutcome({ kind: "ready", requestId: 1, index: 8 });
  reads.answer(8);
  assertEquals(ends.length, 2);
  reads.onOutcome({ kind: "ready", requestId: 3, index: 8 });
  reads.answer(8);
  assertEquals(ends, ["lost", "answered", "later"]);
});
