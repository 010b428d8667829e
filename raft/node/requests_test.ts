// The pending leadership transfers of node 1. `onTransfer()` passes on what the Raft core says about a request, and
// `settle(nowMs)` completes the requests that have succeeded or timed out. A transfer without a valid target fails
// with the code "membership", and one that does not finish with "busy".

import { assertEquals } from "@std/assert";
import { type Core, createCore, DEFAULT_CORE_OPTIONS } from "../core/mod.ts";
import { AdminRequests } from "./requests.ts";

const DEADLINE_MS = 1000;
const BEFORE_DEADLINE_MS = 10;

/** Requests a transfer. When it ends, its name and "done" or an error code are added to `outcomes`. */
function requestTransfer(requests: AdminRequests, name: string, outcomes: string[]): void {
  requests.addTransfer({
    deadlineMs: DEADLINE_MS,
    done: (error) => outcomes.push(`${name}: ${error?.code ?? "done"}`),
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
  const outcomes: string[] = [];
  requestTransfer(requests, "in progress", outcomes);
  requests.onTransfer("started");
  requestTransfer(requests, "new", outcomes);

  requests.onTransfer("no_target");

  assertEquals(outcomes, ["new: membership"]);
});

Deno.test("AdminRequests.onTransfer() applies a failure to the transfer in progress, not to a refused one", () => {
  const requests = new AdminRequests(createTestCore());
  const outcomes: string[] = [];
  requestTransfer(requests, "in progress", outcomes);
  requests.onTransfer("started");
  requestTransfer(requests, "refused", outcomes);
  requests.onTransfer("no_target");

  requests.onTransfer("failed");

  assertEquals(outcomes, ["refused: membership", "in progress: busy"]);
});

Deno.test("AdminRequests.settle() completes transfers when another node leads, not when this one is re-elected", () => {
  const core = createTestCore();
  const requests = new AdminRequests(core);
  const outcomes: string[] = [];
  requestTransfer(requests, "first", outcomes);
  requestTransfer(requests, "second", outcomes);

  core.term = 2;
  core.leaderId = core.id;
  requests.settle(BEFORE_DEADLINE_MS);
  assertEquals(outcomes, []);

  core.leaderId = 2;
  requests.settle(BEFORE_DEADLINE_MS);
  assertEquals(outcomes, ["first: done", "second: done"]);
});

Deno.test("AdminRequests.settle() fails every transfer at its deadline", () => {
  const requests = new AdminRequests(createTestCore());
  const outcomes: string[] = [];
  requestTransfer(requests, "first", outcomes);
  requestTransfer(requests, "second", outcomes);

  requests.settle(DEADLINE_MS);

  assertEquals(outcomes, ["first: busy", "second: busy"]);
});
