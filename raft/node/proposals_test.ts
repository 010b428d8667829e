import { assertEquals } from "@std/assert";
import { present, seededRandom } from "../../base/mod.ts";
import type { DriverPorts } from "./ports.ts";
import {
  addProposal,
  createProposals,
  onProposalApplied,
  onSessionOpened,
  type ProposalOutcome,
  type Proposals,
  SWEEP_INTERVAL_MS,
  sweepProposals,
  takeUnsentProposals,
} from "./proposals.ts";
import {
  admitCommand,
  type CommandId,
  createSessionTable,
  decodeSessionCommand,
  openSession,
  SESSION_WINDOW,
  type SessionTable,
  storeSessionResult,
} from "./sessions.ts";

const TIMEOUT_MS = 60_000;
const RESULT = new Uint8Array(1);

/** A node whose proposals go into a log that a test owns. */
interface Bench {
  readonly book: Proposals;
  readonly table: SessionTable;
  readonly ports: DriverPorts;
  /** Which of its proposals are answered. */
  readonly answered: number[];
}

function createBench(): Bench {
  const ports = {
    observer: {},
    random: seededRandom(1),
    nowMs: () => 0,
  } as DriverPorts;
  const bench: Bench = {
    book: createProposals(),
    table: createSessionTable(),
    ports,
    answered: [],
  };
  propose(bench);
  takeUnsentProposals(bench.book, ports, true);
  openSession(bench.table, bench.book.session, 1);
  onSessionOpened(bench.book, bench.book.session);
  return bench;
}

function propose({ book, ports, answered }: Bench): void {
  const operation = { kind: "custom", data: RESULT } as const;
  const number = book.nextSequence;
  addProposal(book, ports, operation, TIMEOUT_MS, ({ kind }) => {
    assertEquals(kind, "applied");
    answered.push(number);
  });
}

function take({ book, ports }: Bench): CommandId[] {
  return takeUnsentProposals(book, ports, true).map(({ data }) => {
    const command = decodeSessionCommand(data);
    if (command.kind !== "operation") throw new Error("no operation");
    return command.id;
  });
}

/** Applies a command, as every member does and as the node that waits for it. */
function apply({ book, ports, table }: Bench, id: CommandId): void {
  assertEquals(admitCommand(table, id, id.sequence).kind, "apply");
  storeSessionResult(table, id, RESULT);
  onProposalApplied(book, ports, id.sequence, id.sequence, RESULT, 0);
}

Deno.test("takeUnsentProposals() lets no proposal go that is a window ahead of the oldest without an answer", () => {
  const bench = createBench();
  const [lost, ...others] = take(bench);
  assertEquals([lost?.sequence, others], [1, []]);
  const beyond = 10;
  for (let each = 1; each < SESSION_WINDOW + beyond; each++) {
    propose(bench);
    for (const id of take(bench)) apply(bench, id);
  }
  assertEquals(bench.answered.length, SESSION_WINDOW - 1);
  const session = present(bench.table.sessions.get(bench.book.session), "it");
  assertEquals(session.results.size, SESSION_WINDOW - 1);

  apply(bench, present(lost, "the first"));
  const rest = take(bench);
  assertEquals(rest.length, beyond);
  for (const id of rest) apply(bench, id);
  assertEquals(bench.answered.length, SESSION_WINDOW + beyond);
  assertEquals(session.results.size, beyond);
});

Deno.test("a proposal that nobody wants any more is given to no leader, and surely has not happened", () => {
  const { book, ports } = createBench();
  const operation = { kind: "custom", data: RESULT } as const;
  const outcomes: ProposalOutcome[] = [];
  let isWanted = true;
  const add = (): void =>
    addProposal(
      book,
      ports,
      operation,
      TIMEOUT_MS,
      (outcome) => outcomes.push(outcome),
      () => isWanted,
    );
  const takenAfter = (): number =>
    takeUnsentProposals(book, ports, true).length;
  add();
  // With the one of the bench.
  assertEquals(takenAfter(), 2);
  add();
  isWanted = false;

  assertEquals(takenAfter(), 0);
  sweepProposals(book, SWEEP_INTERVAL_MS, TIMEOUT_MS);
  const codes = outcomes.map((one) => one.kind === "failed" && one.error.code);
  // The first is in a log by now, so it is waited for.
  assertEquals(codes, ["no_quorum"]);
});
