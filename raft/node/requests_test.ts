// The pending leadership transfers of node 1. `onTransfer()` passes on what the Raft core says about a request, and
// `settle(nowMs)` completes the requests that have succeeded or timed out. A transfer without a valid target fails
// with the code "membership", and one that does not finish with "busy".

import { assertEquals } from "@std/assert";
import { type Core, createCore, DEFAULT_CORE_OPTIONS } from "../core/mod.ts";
import { AdminRequests } from "./requests.ts";

const DEADLINE_MS = 1000;
const BEFORE_DEADLINE_MS = 10;

/** How a transfer has ended: "done", or an error code. */
interface Outcome {
  readonly name: string;
  readonly result: string;
}

/** Requests a transfer, which adds itself to `outcomes` when it ends. */
function requestTransfer(requests: AdminRequests, name: string, outcomes: Outcome[]): void {
  requests.addTransfer({
    deadlineMs: DEADLINE_MS,
    done: (error) => outcomes.push({ name, result: error?.code ?? "done" }),
  });
}

/** The core of node 1, in term 1. */
function createTestCore(): Core {
  return createCore({
    id: 1,
    incarnation: 1,
    options: DEFAULT_CORE_OPTIONS,
    seed: 1,
    nowMs: 0,
    hardState: { term: 1, votedFor: 1, commit: 0 },
    snapshot: null,
    baseIndex: 0,
    baseTerm: 0,
    entries: [],
  });
}

Deno.test("AdminRequests.onTransfer() applies a refusal to the new transfer, not to the one in progress", () => {
  const requests = new AdminRequests(createTestCore());
  const outcomes: Outcome[] = [];
  requestTransfer(requests, "in progress", outcomes);
  requests.onTransfer("started");
  requestTransfer(requests, "new", outcomes);

  requests.onTransfer("no_target");

  assertEquals(outcomes, [{ name: "new", result: "membership" }]);
});

Deno.test("AdminRequests.onTransfer() applies a failure to the transfer in progress, not to a refused one", () => {
  const requests = new AdminRequests(createTestCore());
  const outcomes: Outcome[] = [];
  requestTransfer(requests, "in progress", outcomes);
  requests.onTransfer("started");
  requestTransfer(requests, "refused", outcomes);
  requests.onTransfer("no_target");

  requests.onTransfer("failed");

  assertEquals(outcomes, [{ name: "refused", result: "membership" }, { name: "in progress", result: "busy" }]);
});

Deno.test("AdminRequests.settle() completes transfers when another node leads, not when this one is re-elected", () => {
  const core = createTestCore();
  const requests = new AdminRequests(core);
  const outcomes: Outcome[] = [];
  requestTransfer(requests, "first", outcomes);
  requestTransfer(requests, "second", outcomes);

  core.term = 2;
  core.leaderId = core.id;
  requests.settle(BEFORE_DEADLINE_MS);
  assertEquals(outcomes, []);

  core.leaderId = 2;
  requests.settle(BEFORE_DEADLINE_MS);
  assertEquals(outcomes, [{ name: "first", result: "done" }, { name: "second", result: "done" }]);
});

Deno.test("AdminRequests.settle() fails every transfer at its deadline", () => {
  const requests = new AdminRequests(createTestCore());
  const outcomes: Outcome[] = [];
  requestTransfer(requests, "first", outcomes);
  requestTransfer(requests, "second", outcomes);

  requests.settle(DEADLINE_MS);

  assertEquals(outcomes, [{ name: "first", result: "busy" }, { name: "second", result: "busy" }]);
});
