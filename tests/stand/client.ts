import { messageOf } from "../../base/mod.ts";
import { LedgerWriter } from "../../cli/lab/ledger.ts";
import type { LabSession } from "../../cli/lab/session.ts";

/** Long timeouts, as in an application: it is the router's job to end a session with a lost primary. */
export const CLIENT = { statementMs: 90_000, everyMs: 100, retryMs: 250 };

/** A client that writes through its node's router, or straight into its node's PostgreSQL. */
export class StandClient {
  readonly writer: LedgerWriter;
  /** When the last acknowledged insert was sent. */
  acknowledgedSentMs = 0;
  /** When the attempt in progress began. */
  waitingSinceMs: number | null = null;
  /** The last result, in words. */
  outcome = "connects";
  /** A session that the writer does not have yet. On a standby it stays, and waits for a promotion. */
  #held: LabSession | null = null;

  constructor(
    readonly id: number,
    readonly via: "router" | "direct",
    connect: () => LabSession,
    insert: (session: LabSession, number: number) => Promise<void>,
  ) {
    this.writer = new LedgerWriter({
      ...CLIENT,
      connect: () => this.#attempt(() => this.#takeWritable(this.#held ??= connect())),
      insert: (session, number) =>
        this.#attempt(async () => {
          const sentMs = performance.now();
          await insert(session, number);
          this.acknowledgedSentMs = sentMs;
          this.outcome = "writes";
        }),
    });
  }

  /** Also ends a statement in progress. */
  stop(): Promise<void> {
    this.#disconnect();
    return this.writer.stop();
  }

  async #takeWritable(session: LabSession): Promise<LabSession> {
    const isStandby = await session.isStandby(CLIENT.statementMs).catch((error) => {
      this.#disconnect();
      throw error;
    });
    if (isStandby) throw new Error("read-only");
    this.#held = null;
    return session;
  }

  async #attempt<T>(run: () => Promise<T>): Promise<T> {
    this.waitingSinceMs = performance.now();
    try {
      return await run();
    } catch (error) {
      this.outcome = messageOf(error);
      throw error;
    } finally {
      this.waitingSinceMs = null;
    }
  }

  #disconnect(): void {
    this.#held?.[Symbol.dispose]();
    this.#held = null;
    this.writer.disconnect();
  }
}
