/**
 * A subscriber's position in the event journal. Clients see it as an event ID, `BOOT-NUMBER`, where BOOT identifies
 * this run of the process.
 *
 * @module
 */
import { Problem } from "../../platform/http/problem.ts";
import type { EventJournal } from "../../platform/observe/event_journal.ts";

/** Events that a subscriber has missed. */
export type JournalGap =
  /** The journal is bounded, and dropped them before they were read. */
  | { readonly kind: "dropped"; readonly count: number }
  /** The subscriber's ID is from another node or an earlier run, so their number is unknown. */
  | { readonly kind: "other_journal" };

/** Reads the journal in order, for one subscriber. */
export class JournalCursor {
  /** The number of the last event that was read or skipped. */
  #position: number;
  /** Set from construction until `skipGap` has reported it, if this journal did not issue the given ID. */
  #isFromOtherJournal = false;

  /** Starts after `lastEventId` or, without one, `pastEvents` before the end. Throws if the ID is malformed. */
  constructor(
    private readonly journal: EventJournal,
    { lastEventId, pastEvents }: { readonly lastEventId: string | null; readonly pastEvents: number },
  ) {
    const beforeOldest = journal.oldest() - 1;
    if (lastEventId === null) {
      this.#position = Math.max(beforeOldest, journal.last() - pastEvents);
      return;
    }

    const { boot, position } = parseEventId(lastEventId);
    this.#isFromOtherJournal = boot !== journal.boot || position > journal.last();
    this.#position = this.#isFromOtherJournal ? beforeOldest : position;
  }

  /** The ID with which a client resumes at this position. */
  get eventId(): string {
    return `${this.journal.boot}-${this.#position}`;
  }

  /** If events were missed, moves to the start of the journal and returns the gap. Call it before each `next`. */
  skipGap(): JournalGap | null {
    const beforeOldest = this.journal.oldest() - 1;
    if (this.#isFromOtherJournal) {
      this.#isFromOtherJournal = false;
      this.#position = beforeOldest;
      return { kind: "other_journal" };
    }

    const count = beforeOldest - this.#position;
    if (count <= 0) return null;
    this.#position = beforeOldest;
    return { kind: "dropped", count };
  }

  /** Returns the next event of one of these kinds; null at the end of the journal. */
  next(kinds: readonly string[]): ReturnType<EventJournal["at"]> | null {
    while (this.#position < this.journal.last()) {
      this.#position += 1;
      const entry = this.journal.at(this.#position);
      if (entry && kinds.includes(entry.kind)) return entry;
    }
    return null;
  }
}

function parseEventId(id: string): { boot: string; position: number } {
  const [, boot, number] = /^([0-9a-f]{8})-(\d{1,15})$/.exec(id) ?? [];
  if (boot !== undefined) return { boot, position: Number(number) };
  throw new Problem("bad_request", `Invalid Last-Event-ID "${id}". Omit the header to start a new stream`);
}
