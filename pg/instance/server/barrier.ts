/**
 * The barrier: a write that the synchronous standbys must flush before a new primary admits clients. They then hold all
 * earlier WAL too, so no client can read a row that the next failover would lose (R20).
 *
 * The writes are logical messages, so they need no table. While wraparound protection blocks transactions,
 * `writeRecord()` takes the place of `commit()`, and `isListPublished()` that of `isCommitWaiting()`.
 *
 * @module
 */
import { endOf, type Lsn, messageOf, parseLsn, present } from "../../../base/mod.ts";
import type { InstanceLog } from "../host/options.ts";
import { pollFor, type Timeout } from "../host/polling.ts";
import type { Connections } from "./connection.ts";
import { requireLsn } from "./query_errors.ts";
import { RECORD_WITHOUT_ID } from "./write_probe.ts";

const SYNC_SETTINGS = { synchronous_commit: "on" };
const SYNC_COMMIT = "select pg_catalog.pg_logical_emit_message(true, 'pgraft', '')";
const TERMINATE_TIMEOUT_MS = 2_000;

/**
 * A record without a commit is flushed only by the WAL writer. If `wal_writer_delay` exceeds 500 ms, the barrier could
 * time out first, so a segment switch forces the flush.
 */
const FLUSH_SOON = `
select case when setting::int > 500 then pg_catalog.pg_switch_wal() end
from pg_catalog.pg_settings
where name = 'wal_writer_delay'`;

const FLUSH_LSN = "select pg_catalog.pg_current_wal_flush_lsn()::pg_catalog.text as lsn";
const WAITS_FOR_STANDBYS =
  "select wait_event is not distinct from 'SyncRep' as waits from pg_catalog.pg_stat_activity where pid = $1::int";

export interface BarrierOptions extends Timeout {
  /** Awaited between connecting and committing, so that the login overlaps with other work. */
  readonly after?: Promise<void> | undefined;
}

/** Tests synchronous replication on a primary. */
export class BarrierWriter {
  constructor(private readonly connections: Connections, private readonly log: InstanceLog) {}

  /** Commits synchronously. Resolves when the standbys have confirmed, and rejects at the deadline. */
  commit({ timeoutMs, after }: BarrierOptions): Promise<{ readonly lsn: Lsn }> {
    return this.connections.session({ timeoutMs, settings: SYNC_SETTINGS }, async (run, pid) => {
      try {
        await after;
        await run(SYNC_COMMIT);
        // The message's LSN precedes its commit record, so use the flush LSN.
        const [row] = await run<{ lsn: string }>(FLUSH_LSN);
        return { lsn: present(parseLsn(row?.lsn ?? ""), "position of the barrier") };
      } catch (error) {
        // After a timeout, the backend may still be waiting for standbys.
        await this.#terminate(pid);
        throw error;
      }
    });
  }

  /**
   * Whether a synchronous commit blocks, as it must while no listed standby is connected. Reading the setting is not
   * enough: after `synchronous_standby_names` was empty, commits ignore it until the checkpointer has reloaded (T8).
   *
   * Resolves to false if the commit completes or is not seen waiting in time. Rejects if the commit fails.
   */
  async isCommitWaiting({ timeoutMs }: Timeout): Promise<boolean> {
    const connection = await this.connections.open({ timeoutMs, settings: SYNC_SETTINGS });
    const commit = connection.run(SYNC_COMMIT, [], timeoutMs);
    let isSettled = false;
    const settled = endOf(commit).finally(() => {
      isSettled = true;
    });

    try {
      const isWaiting = await pollFor(timeoutMs, async () => {
        const [row] = await this.connections.run<{ waits: boolean }>(
          "work",
          WAITS_FOR_STANDBYS,
          [connection.pid],
          timeoutMs,
        );
        if (row?.waits) return true;
        // The commit is still running, so poll again.
        if (!isSettled) return null;
        // It has not waited. This throws if it has failed instead of committing.
        await commit;
        return false;
      });
      return isWaiting ?? false;
    } finally {
      await this.#terminate(connection.pid);
      await connection.end();
      await settled;
    }
  }

  /** Writes a WAL record that needs no transaction ID, and returns its end. It does not wait for standbys. */
  writeRecord(limit: Timeout): Promise<{ readonly lsn: Lsn }> {
    return this.connections.session(limit, async (run) => {
      const [row] = await run<{ lsn: string }>(RECORD_WITHOUT_ID);
      await run(FLUSH_SOON);
      return { lsn: requireLsn(row?.lsn) };
    });
  }

  /**
   * Whether commits would wait for standbys, determined without a commit. They do once the checkpointer has recorded in
   * shared memory that `synchronous_standby_names` is set. It does so when it reloads, between two checkpoints (T8).
   * The caller must already have seen the postmaster reload.
   */
  isListPublished(limit: Timeout): Promise<boolean> {
    return this.connections.session(limit, async (run) => {
      const rowsIfSet = await run("select where pg_catalog.current_setting('synchronous_standby_names') <> ''");
      // Two checkpoints, because the first may have started just before the checkpointer handled the signal.
      await run("checkpoint");
      await run("checkpoint");
      return rowsIfSet.length > 0;
    });
  }

  /**
   * Aborts a waiting commit by SIGTERM, because a wait cancelled by SIGINT reports success (R26, T1). A failure is only
   * logged: the commit's result is no longer needed.
   */
  async #terminate(pid: number): Promise<void> {
    await this.connections.run("work", "select pg_catalog.pg_terminate_backend($1::int)", [pid], TERMINATE_TIMEOUT_MS)
      .catch((error) =>
        this.log("warning", "test_commit_termination_failed", "Could not terminate pgraft's test commit session", {
          pid,
          reason: messageOf(error),
        })
      );
  }
}
