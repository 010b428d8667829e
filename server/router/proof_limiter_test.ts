// A router that runs apart from the nodes has a node check its clients' SCRAM proofs. The limiter keeps the holder of
// the router's API token from guessing passwords that way. Each token has a few slots for checks, and a queue. A wrong
// proof keeps its slot for one delay before it is answered, whereas a correct one is answered at once.
import { assertEquals } from "@std/assert";
import { setImmediate } from "node:timers/promises";
import { manualClock } from "../../tests/kits/raft/http/clock_kit.ts";
import { PROOF_REJECTED } from "./data_path/questions.ts";
import { ProofLimiter } from "./proof_limiter.ts";

const SLOTS = 10;
const QUEUE_LENGTH = 100;
const DELAY_MS = 500;
/** More proofs than the slots and the queue hold together. */
const FLOOD = 200;

// The answers to a proof.
const CORRECT = "SCRAM-SHA-256$…";
const WRONG = PROOF_REJECTED;
const DROPPED = null;

/** A limiter on a manual clock, and what has happened to the proofs that were sent to it. */
class LimiterFixture {
  checkedCount = 0;
  readonly #answers: (string | null)[] = [];
  readonly #clock = manualClock();
  readonly #limiter = new ProofLimiter(this.#clock, new AbortController().signal);
  #addressCount = 0;

  /** Submits `count` proofs whose check returns `answer`. By default, all come from one address and one token. */
  async send(count: number, answer: string, { address = "192.0.2.1", token = "web" } = {}): Promise<void> {
    const check = (): Promise<string> => {
      this.checkedCount += 1;
      return Promise.resolve(answer);
    };
    for (let sent = 0; sent < count; sent++) {
      this.#limiter.run(token, address, check).then((received) => this.#answers.push(received));
    }
    await setImmediate();
  }

  /** Submits wrong proofs, each from an address that has not been seen before. */
  async floodFromNewAddresses(count: number): Promise<void> {
    for (let sent = 0; sent < count; sent++) {
      await this.send(1, WRONG, { address: `2001:db8::${this.#addressCount++}` });
    }
  }

  async passDelays(count: number): Promise<void> {
    for (let passed = 0; passed < count; passed++) {
      this.#clock.pass(DELAY_MS);
      await setImmediate();
    }
  }

  countOf(answer: string | null): number {
    return this.#answers.filter((received) => received === answer).length;
  }
}

Deno.test("each slot answers one wrong proof per delay, whatever the clients' addresses", async () => {
  const limiter = new LimiterFixture();
  await limiter.floodFromNewAddresses(QUEUE_LENGTH);

  await limiter.passDelays(4);

  assertEquals(limiter.countOf(WRONG), 4 * SLOTS);
  assertEquals(limiter.checkedCount, 5 * SLOTS, "only the next batch has been checked too");
});

Deno.test("a correct proof queues behind earlier wrong ones", async () => {
  const limiter = new LimiterFixture();
  // These occupy all slots for three delays.
  await limiter.send(3 * SLOTS, WRONG);

  await limiter.send(1, CORRECT);
  await limiter.passDelays(2);
  assertEquals(limiter.countOf(CORRECT), 0);

  await limiter.passDelays(1);
  assertEquals(limiter.countOf(CORRECT), 1);
});

Deno.test("correct proofs are not rate-limited", async () => {
  const limiter = new LimiterFixture();

  // Far more than the queue holds, and no time passes.
  await limiter.send(250, CORRECT);

  assertEquals(limiter.countOf(CORRECT), 250);
});

Deno.test("wrong proofs beyond the slots and the queue are dropped", async () => {
  const limiter = new LimiterFixture();

  await limiter.send(FLOOD, WRONG);

  assertEquals(limiter.countOf(DROPPED), FLOOD - SLOTS - QUEUE_LENGTH);
});

Deno.test("a flood from one address does not push another address out of the queue", async () => {
  const limiter = new LimiterFixture();
  await limiter.send(FLOOD, WRONG);

  // A full queue drops the proofs of the address with the most failures.
  await limiter.send(50, CORRECT, { address: "10.0.0.7" });
  await limiter.send(FLOOD, WRONG);
  // Long enough to work through a full queue.
  await limiter.passDelays(QUEUE_LENGTH / SLOTS);

  assertEquals(limiter.countOf(CORRECT), 50);
});

Deno.test("an address that has failed before is not overtaken by a flood from new ones", async () => {
  const limiter = new LimiterFixture();
  const address = "192.0.2.1";
  await limiter.send(1, WRONG, { address });
  // This leaves the queue nearly full.
  await limiter.floodFromNewAddresses(QUEUE_LENGTH + SLOTS / 2);

  await limiter.send(1, CORRECT, { address });
  // The flood refills the queue as fast as it drains, so the proof gets its turn only if it keeps its place.
  for (let batch = 0; batch < QUEUE_LENGTH / SLOTS; batch++) {
    await limiter.passDelays(1);
    await limiter.floodFromNewAddresses(SLOTS);
  }

  assertEquals(limiter.countOf(CORRECT), 1);
  assertEquals(limiter.countOf(DROPPED), 0);
});

Deno.test("the wrong proofs of one token do not delay another token", async () => {
  const limiter = new LimiterFixture();
  await limiter.send(FLOOD, WRONG, { token: "web" });

  await limiter.send(1, CORRECT, { token: "other" });

  assertEquals(limiter.countOf(CORRECT), 1);
});
