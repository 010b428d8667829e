// A node's pending proposals. They are numbered within a session, and every node keeps their results until the proposer
// has acknowledged them, so that a proposal that is sent twice is applied once. To bound those results, a proposal is
// sent only within a window of `SESSION_WINDOW` numbers from the oldest pending one.

import { assert, assertEquals, assertStrictEquals } from "@std/assert";
import { present, seededRandom } from "../../base/mod.ts";
import type { DriverPorts } from "./driver_ports.ts";
import { PROPOSAL_SWEEP_MS, Proposals } from "./proposals.ts";
import { type CommandId, decodeSessionCommand } from "./session_command.ts";
import { SESSION_WINDOW, Sessions } from "./sessions.ts";

const TIMEOUT_MS = 60_000;
/** `sweep()` periodically fails the proposals that are overdue or cancelled. None is overdue at this time. */
const FIRST_SWEEP_AT_MS = PROPOSAL_SWEEP_MS;
const OPERATION = { kind: "custom", data: new Uint8Array(1) } as const;
/** Only the ports that proposals use. The clock stands at 0. */
const PORTS = { observer: {}, random: seededRandom(1), nowMs: () => 0, wake: () => {} } as DriverPorts;
/** How many proposals are made that do not fit in the window. */
const BEYOND_WINDOW = 10;
const RESEND_AFTER_MS = TIMEOUT_MS;

/** A node with an open session and one unsent proposal. The test takes the role of the Raft log. */
class TestNode {
  readonly proposals = new Proposals(PORTS);
  readonly sessions = new Sessions();
  /** The error codes of the proposals that have failed. */
  readonly failures: string[] = [];
  succeeded = 0;

  constructor() {
    // The first proposal makes the node ask for a session.
    this.propose();
    this.proposals.takeUnsent();
    this.sessions.open(this.proposals.session, 1);
    this.proposals.onSessionOpened(this.proposals.session);
  }

  get keptResults(): number | undefined {
    return this.sessions.resultsOf(this.proposals.session)?.size;
  }

  propose(isWanted?: () => boolean): void {
    this.proposals.add(OPERATION, TIMEOUT_MS, (outcome) => {
      if ("code" in outcome) this.failures.push(outcome.code);
      else this.succeeded += 1;
    }, isWanted);
  }

  /** Returns the proposals that the node sends now. */
  send(): CommandId[] {
    return this.proposals.takeUnsent().map(({ data }) => {
      const command = decodeSessionCommand(data);
      assert(command.kind === "operation");
      return command.id;
    });
  }

  /** Applies a proposal, which must be new, and completes it. */
  apply(id: CommandId): void {
    const result = new Uint8Array(1);
    assertStrictEquals(this.sessions.applyOnce(id, id.sequence, () => result), result);
    this.proposals.onApplied(id.sequence, { index: id.sequence, result }, PORTS.nowMs());
  }
}

/** Leaves the first proposal pending, and proposes until the window is exceeded. Whatever else is sent is applied. */
function nodeWithFullWindow(): { node: TestNode; oldest: CommandId } {
  const node = new TestNode();
  const sent = node.send();
  assertEquals(sent.map(({ sequence }) => sequence), [1]);
  for (let count = 1; count < SESSION_WINDOW + BEYOND_WINDOW; count++) {
    node.propose();
    for (const id of node.send()) node.apply(id);
  }
  return { node, oldest: present(sent[0], "the first proposal") };
}

Deno.test("Proposals holds back what is a whole window ahead of the oldest pending proposal", () => {
  const { node } = nodeWithFullWindow();

  // All of the window is applied except the oldest proposal, and nothing beyond it was sent.
  assertEquals(node.succeeded, SESSION_WINDOW - 1);
  assertEquals(node.keptResults, SESSION_WINDOW - 1);
  assertEquals(node.failures, []);
});

Deno.test("Proposals moves the window on once the oldest proposal is applied", () => {
  const { node, oldest } = nodeWithFullWindow();

  node.apply(oldest);
  const released = node.send();
  for (const id of released) node.apply(id);

  assertEquals(released.length, BEYOND_WINDOW);
  assertEquals(node.succeeded, SESSION_WINDOW + BEYOND_WINDOW);
  // The released proposals have acknowledged all results before their own.
  assertEquals(node.keptResults, BEYOND_WINDOW);
});

Deno.test("Proposals fails a cancelled proposal with no_quorum instead of sending it", () => {
  const node = new TestNode();
  node.send(); // The proposal that opened the session.
  let isWanted = true;
  node.propose(() => isWanted);

  isWanted = false;
  const sent = node.send();
  node.proposals.sweep(FIRST_SWEEP_AT_MS, RESEND_AFTER_MS);

  assertEquals(sent, []);
  assertEquals(node.failures, ["no_quorum"]);
});

Deno.test("Proposals keeps waiting for a cancelled proposal that was sent, as it may be applied", () => {
  const node = new TestNode();
  node.send(); // The proposal that opened the session.
  let isWanted = true;
  node.propose(() => isWanted);
  assertEquals(node.send().length, 1);

  isWanted = false;
  node.proposals.sweep(FIRST_SWEEP_AT_MS, RESEND_AFTER_MS);

  assertEquals(node.failures, []);
});
