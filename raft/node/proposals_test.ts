import { assert, assertEquals } from "@std/assert";
import { present, seededRandom } from "../../base/mod.ts";
import type { DriverPorts } from "./driver_ports.ts";
import { PROPOSAL_SWEEP_MS, Proposals } from "./proposals.ts";
import { type CommandId, decodeSessionCommand } from "./session_command.ts";
import { SESSION_WINDOW, Sessions } from "./sessions.ts";

const TIMEOUT_MS = 60_000;
const RESULT = new Uint8Array(1);
const OPERATION = { kind: "custom", data: RESULT } as const;
const PORTS = { observer: {}, random: seededRandom(1), nowMs: () => 0, wake: () => {} } as DriverPorts;

/** A node with an open session and one unsent proposal. The test takes the role of the Raft log. */
class Fixture {
  readonly proposals = new Proposals(PORTS);
  readonly sessions = new Sessions();
  answered = 0;

  constructor() {
    this.propose();
    this.proposals.takeUnsent();
    this.sessions.open(this.proposals.session, 1);
    this.proposals.onSessionOpened(this.proposals.session);
  }

  propose(): void {
    this.proposals.add(OPERATION, TIMEOUT_MS, (outcome) => {
      assert("result" in outcome);
      this.answered += 1;
    });
  }

  take(): CommandId[] {
    return this.proposals.takeUnsent().map(({ data }) => {
      const command = decodeSessionCommand(data);
      assert(command.kind === "operation");
      return command.id;
    });
  }

  /** Applies a command, which must be new, and answers its proposal. */
  apply(id: CommandId): void {
    const result = new Uint8Array(1);
    assert(this.sessions.applyOnce(id, id.sequence, () => result) === result);
    this.proposals.onApplied(id.sequence, { index: id.sequence, result }, 0);
  }
}

Deno.test("Proposals.takeUnsent() holds back what is a whole window ahead of the oldest pending proposal", () => {
  const node = new Fixture();
  // The first proposal stays pending, while later ones are applied until the window is full.
  const [lost, ...others] = node.take();
  assertEquals([lost?.sequence, others], [1, []]);
  const beyond = 10;
  for (let count = 1; count < SESSION_WINDOW + beyond; count++) {
    node.propose();
    for (const id of node.take()) node.apply(id);
  }
  assertEquals(node.answered, SESSION_WINDOW - 1);
  const results = node.sessions.resultsOf(node.proposals.session);
  assertEquals(results?.size, SESSION_WINDOW - 1);

  // Applying it releases the proposals that were held back.
  node.apply(present(lost, "the first"));
  const rest = node.take();
  assertEquals(rest.length, beyond);
  for (const id of rest) node.apply(id);
  assertEquals(node.answered, SESSION_WINDOW + beyond);
  assertEquals(results?.size, beyond);
});

Deno.test("a cancelled proposal that was not sent yet is dropped, and fails with no_quorum", () => {
  const { proposals } = new Fixture();
  const codes: unknown[] = [];
  let isWanted = true;
  const add = (): void =>
    proposals.add(OPERATION, TIMEOUT_MS, (outcome) => codes.push("code" in outcome && outcome.code), () => isWanted);

  add();
  // This one and the fixture's own.
  assertEquals(proposals.takeUnsent().length, 2);

  add();
  isWanted = false;
  assertEquals(proposals.takeUnsent().length, 0);

  proposals.sweep(PROPOSAL_SWEEP_MS, TIMEOUT_MS);
  // The first is in a log by now, so it is waited for.
  assertEquals(codes, ["no_quorum"]);
});
