import { assertEquals } from "@std/assert";
import { type Core, createCore, DEFAULT_CORE_OPTIONS, type Term } from "../core/mod.ts";
import { AdminRequests } from "./requests.ts";

function ask(requests: AdminRequests, ends: string[], name: string): void {
  requests.addTransfer({ deadlineMs: 1000, done: (error) => ends.push(`${name} ${error?.code ?? "done"}`) });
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

Deno.test("AdminRequests.onTransfer() refuses the transfer that was asked for, not an earlier one", () => {
  const requests = new AdminRequests(coreInTerm(1));
  const ends: string[] = [];
  ask(requests, ends, "first");
  requests.onTransfer("started");
  ask(requests, ends, "second");

  requests.onTransfer("no_target");
  assertEquals(ends, ["second membership"]);

  requests.onTransfer("failed");
  assertEquals(ends, ["second membership", "first busy"]);
});

Deno.test("AdminRequests.settle() does not count a re-election as a transfer", () => {
  const core = coreInTerm(1);
  const requests = new AdminRequests(core);
  const ends: string[] = [];
  ask(requests, ends, "first");
  ask(requests, ends, "second");

  core.term = 2;
  core.leaderId = 1;
  requests.settle(10);
  assertEquals(ends, []);

  core.leaderId = 2;
  requests.settle(10);
  assertEquals(ends, ["first done", "second done"]);
});

Deno.test("AdminRequests.settle() ends every transfer that takes too long", () => {
  const core = coreInTerm(1);
  const requests = new AdminRequests(core);
  const ends: string[] = [];
  ask(requests, ends, "first");
  ask(requests, ends, "second");

  requests.settle(1000);
  assertEquals(ends, ["first busy", "second busy"]);
});
