/**
 * Tracks the standbys of a primary. `pg_stat_replication` alone is not enough: a machine that has lost power keeps its
 * walsender until that times out. So a standby that is behind and flushes nothing counts as absent too (R6, R40).
 *
 * @module
 */
import type { Lsn } from "../../../base/mod.ts";
import { type MemberId, parseApplicationName } from "../../cluster/mod.ts";
import type { ServerObservation } from "../../instance/mod.ts";
import type { PrimaryServer, StandbyView } from "../../policy/mod.ts";
import type { Context } from "../core/context.ts";

/** Stands for a missing flush position. It is below every real one. */
const NOTHING_FLUSHED: Lsn = 0;

/** Measures how long each member has been disconnected from this primary, or stalled. */
export class StandbyProgress {
  /** The last progress of each member that has not caught up. */
  readonly #lastProgress = new Map<MemberId, { readonly flushLsn: Lsn; readonly atMs: number }>();

  constructor(private readonly ctx: Context) {}

  /** Records an observation of the primary, and returns the state of its standbys. */
  record(observation: ServerObservation): Pick<PrimaryServer, "standbys" | "absent"> {
    const { options, state, deadlines } = this.ctx;
    const connected = this.#connectedStandbys(observation);
    const absent: { id: MemberId; ms: number }[] = [];
    for (const id of state.members.keys()) {
      const stream = connected.find(({ copy, streaming }) => copy.id === id && streaming);
      const isCaughtUp = stream !== undefined && stream.flushLsn >= (observation.flushLsn ?? NOTHING_FLUSHED);
      if (id === options.id || isCaughtUp) {
        this.#lastProgress.delete(id);
        continue;
      }
      const stalledMs = this.#measureStall(id, stream?.flushLsn ?? NOTHING_FLUSHED);
      if (!stream || stalledMs >= deadlines.staleMs) absent.push({ id, ms: stalledMs });
    }

    // PostgreSQL still lists a stalled standby as streaming, so its state is overridden.
    const standbys = connected.map((standby) => {
      const isAbsent = absent.some(({ id }) => id === standby.copy.id);
      return isAbsent ? { ...standby, streaming: false } : standby;
    });
    return { standbys, absent };
  }

  /**
   * The standbys that are connected for this primary's epoch. An `application_name` encodes the epoch and the standby's
   * data directory (`copy`). A name with another epoch is not in `synchronous_standby_names`, and so confirms no commit
   * (R3).
   */
  #connectedStandbys({ replication }: ServerObservation): StandbyView[] {
    const standbys: StandbyView[] = [];
    for (const { name, state, flushLsn } of replication) {
      const named = parseApplicationName(name);
      if (named?.epoch !== this.ctx.saved.epoch) continue;
      standbys.push({ copy: named.copy, streaming: state === "streaming", flushLsn: flushLsn ?? NOTHING_FLUSHED });
    }
    return standbys;
  }

  /** Returns the time since a member last flushed new WAL. Losing or reopening the connection does not reset it. */
  #measureStall(id: MemberId, flushLsn: Lsn): number {
    const { nowMs } = this.ctx;
    const last = this.#lastProgress.get(id);
    if (last && flushLsn <= last.flushLsn) return nowMs - last.atMs;
    this.#lastProgress.set(id, { flushLsn, atMs: nowMs });
    return 0;
  }

  /** Discards the measurements of a server that has stopped. */
  forget(): void {
    this.#lastProgress.clear();
  }
}
