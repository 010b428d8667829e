import { assertEquals } from "@std/assert";
import { type Core, createCore, DEFAULT_CORE_OPTIONS, type Term } from "../core/mod.ts";
import { Operations } from "./requests.ts";

function ask(operations: Operations, ends: string[], name: string): void {
  operations.addTransfer({ deadlineMs: 1000, done: (error) => ends.push(`${name} ${error?.code ?? "done"}`) });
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

Deno.test("Operations.onTransfer() refuses the transfer that was asked for, not an earlier one", () => {
  const operations = new Operations(coreInTerm(1));
  const ends: string[] = [];
  ask(operations, ends, "first");
  operations.onTransfer("started");
  ask(operations, ends, "second");

  operations.onTransfer("no_target");
  assertEquals(ends, ["second membership"]);

  operations.onTransfer("failed");
  assertEquals(ends, ["second membership", "first busy"]);
});

Deno.test("Operations.settle() does not count a re-election as a transfer", () => {
  const core = coreInTerm(1);
  const operations = new Operations(core);
  const ends: string[] = [];
  ask(operations, ends, "first");
  ask(operations, ends, "second");

  core.term = 2;
  core.leaderId = 1;
  operations.settle(10);
  assertEquals(ends, []);

  core.leaderId = 2;
  operations.settle(10);
  assertEquals(ends, ["first done", "second done"]);
});

Deno.test("Operations.settle() ends every transfer that takes too long", () => {
  const core = coreInTerm(1);
  const operations = new Operations(core);
  const ends: string[] = [];
  ask(operations, ends, "first");
  ask(operations, ends, "second");

  operations.settle(1000);
  assertEquals(ends, ["first busy", "second busy"]);
});
