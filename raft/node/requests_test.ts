import { assertEquals } from "@std/assert";
import { type Core, createCore, DEFAULT_CORE_OPTIONS, type Term } from "../core/mod.ts";
import { AdminRequests } from "./requests.ts";

/** Requests a leadership transfer that records its name and its error code, or "done". */
function requestTransfer(requests: AdminRequests, outcomes: string[], name: string): void {
  requests.addTransfer({ deadlineMs: 1000, done: (error) => outcomes.push(`${name} ${error?.code ?? "done"}`) });
}

function coreInTerm(term: Term): Core {
  return createCore({
    id: 1,
    incarnation: 1,
    options: DEFAULT_CORE_OPTIONS,
    seed: 1,
    nowMs: 0,
    hardState: { term, votedFor: 1, commit: 0 },
    snapshot: null,
    baseIndex: 0,
    baseTerm: 0,
    entries: [],
  });
}

Deno.test("AdminRequests.onTransfer() rejects the latest transfer, not one already in progress", () => {
  const requests = new AdminRequests(coreInTerm(1));
  const outcomes: string[] = [];
  requestTransfer(requests, outcomes, "first");
  requests.onTransfer("started");
  requestTransfer(requests, outcomes, "second");

  requests.onTransfer("no_target");
  assertEquals(outcomes, ["second membership"]);

  requests.onTransfer("failed");
  assertEquals(outcomes, ["second membership", "first busy"]);
});

Deno.test("AdminRequests.settle() does not count a re-election as a transfer", () => {
  const core = coreInTerm(1);
  const requests = new AdminRequests(core);
  const outcomes: string[] = [];
  requestTransfer(requests, outcomes, "first");
  requestTransfer(requests, outcomes, "second");

  core.term = 2;
  core.leaderId = 1;
  requests.settle(10);
  assertEquals(outcomes, []);

  core.leaderId = 2;
  requests.settle(10);
  assertEquals(outcomes, ["first done", "second done"]);
});

Deno.test("AdminRequests.settle() fails every transfer at its deadline", () => {
  const core = coreInTerm(1);
  const requests = new AdminRequests(core);
  const outcomes: string[] = [];
  requestTransfer(requests, outcomes, "first");
  requestTransfer(requests, outcomes, "second");

  requests.settle(1000);
  assertEquals(outcomes, ["first busy", "second busy"]);
});
