// A standalone router has a node check its clients' SCRAM proofs. The limiter keeps it from guessing passwords that
// way.
import { assertEquals } from "@std/assert";
import { setImmediate } from "node:timers/promises";
import { manualClock } from "../../tests/kits/raft/http/clock_kit.ts";
import { PROOF_REJECTED } from "./data_path/questions.ts";
import { ProofLimiter } from "./proof_limiter.ts";

const VERIFIER = "SCRAM-SHA-256$…";
const STRANGER = "192.0.2.1";

/** A limiter on a manual clock, and what has happened to the proofs that were sent to it. */
class LimiterFixture {
  checkedCount = 0;
  readonly answers: (string | null)[] = [];
  readonly #clock = manualClock();
  readonly #limiter = new ProofLimiter(this.#clock, new AbortController().signal);

  /** Submits `count` proofs whose check returns `answer`. A proof that is dropped is answered with null. */
  async send(count: number, clientHost: string, answer: string, caller = "web"): Promise<void> {
    const check = (): Promise<string> => {
      this.checkedCount += 1;
      return Promise.resolve(answer);
    };
    for (let sent = 0; sent < count; sent++) {
      this.#limiter.run(caller, clientHost, check).then((received) => this.answers.push(received));
    }
    await setImmediate();
  }

  async passHalfSeconds(count: number): Promise<void> {
    for (let passed = 0; passed < count; passed++) {
      this.#clock.pass(500);
      await setImmediate();
    }
  }

  countOf(answer: string | null): number {
    return this.answers.filter((received) => received === answer).length;
  }
}

Deno.test("at most 20 wrong proofs per second are answered for a token, whatever the clients' addresses", async () => {
  const fixture = new LimiterFixture();
  for (let index = 0; index < 100; index++) {
    await fixture.send(1, `192.0.2.${index}`, PROOF_REJECTED);
  }

  await fixture.passHalfSeconds(4);

  // Two seconds' worth is answered, and the next batch of 10 is checked but not answered yet.
  assertEquals([fixture.countOf(PROOF_REJECTED), fixture.checkedCount], [40, 50]);
});

Deno.test("a correct proof queues behind earlier wrong ones", async () => {
  const fixture = new LimiterFixture();
  await fixture.send(30, STRANGER, PROOF_REJECTED);

  await fixture.send(1, STRANGER, VERIFIER);
  await fixture.passHalfSeconds(2);
  assertEquals(fixture.countOf(VERIFIER), 0);

  await fixture.passHalfSeconds(1);
  assertEquals(fixture.countOf(VERIFIER), 1);
});

Deno.test("correct proofs are not rate-limited", async () => {
  const fixture = new LimiterFixture();

  await fixture.send(250, STRANGER, VERIFIER);

  assertEquals(fixture.countOf(VERIFIER), 250);
});

Deno.test("a full queue drops a stranger's wrong proofs, and not those of clients at another address", async () => {
  const fixture = new LimiterFixture();
  await fixture.send(200, STRANGER, PROOF_REJECTED);
  // Ten proofs are being checked, and the queue holds 100.
  assertEquals(fixture.countOf(null), 90);

  await fixture.send(50, "10.0.0.7", VERIFIER);
  await fixture.send(200, STRANGER, PROOF_REJECTED);
  await fixture.passHalfSeconds(10);

  assertEquals(fixture.countOf(VERIFIER), 50);
});

Deno.test("a login from an address that has failed waits at most 5 seconds during a flood from new ones", async () => {
  const fixture = new LimiterFixture();
  let sentCount = 0;
  const flood = async (count: number): Promise<void> => {
    for (let sent = 0; sent < count; sent++) await fixture.send(1, `2001:db8::${sentCount++}`, PROOF_REJECTED);
  };
  await fixture.send(1, STRANGER, PROOF_REJECTED);
  await flood(105);

  await fixture.send(1, STRANGER, VERIFIER);
  for (let step = 0; step < 10; step++) {
    await fixture.passHalfSeconds(1);
    await flood(10);
  }

  assertEquals([fixture.countOf(VERIFIER), fixture.countOf(null)], [1, 0]);
});

Deno.test("the wrong proofs of one token do not delay another token", async () => {
  const fixture = new LimiterFixture();
  await fixture.send(200, STRANGER, PROOF_REJECTED);

  await fixture.send(1, STRANGER, VERIFIER, "other");

  assertEquals(fixture.countOf(VERIFIER), 1);
});
