/**
 * Applies a sync rule to PostgreSQL's `synchronous_standby_names`. The new list is not relied on until a barrier has
 * passed under it (R18, R20).
 *
 * @module
 */
import { describeQuorum } from "../../../base/mod.ts";
import {
  type ClusterState,
  grantOf,
  isRuleChanging,
  mustReconnect,
  nameOf,
  parseApplicationName,
  PLACEHOLDER_LIST,
  synchronousStandbyNames,
  type SyncRule,
} from "../../cluster/mod.ts";
import type { ServerFiles } from "../config/server_files.ts";
import { type Context, SHORT_QUERY } from "../core/context.ts";
import type { ServerParts } from "../steps/parts.ts";
import type { ServerControl } from "../steps/server.ts";

/** Sets the standbys for which commits wait. */
export class SyncStandbys {
  readonly #ctx: Context;
  readonly #files: ServerFiles;

  constructor({ ctx, files }: ServerParts, private readonly server: ServerControl) {
    this.#ctx = ctx;
    this.#files = files;
  }

  /** Sets `synchronous_standby_names` to a rule, or for null to the placeholder that blocks all commits (R18, R20). */
  async applyRule(rule: SyncRule | null): Promise<void> {
    const { log, server } = this.#ctx;
    const files = this.#files;
    const names = rule ? synchronousStandbyNames(rule) : PLACEHOLDER_LIST;
    if (rule && server?.kind === "standby") return await this.#preparePromotion(rule, names);

    const changed = await files.write({ names });
    // The list in effect is unknown until the reload is confirmed.
    if (changed) files.recordLoaded({ rule: null });
    // This also repeats a reload that failed in an earlier call, when the file is already up to date.
    if (files.rendered.rule === null) await files.reloadSettings();
    // After an empty list, commits ignore the next one until the checkpointer publishes it. So that one must be
    // verified before it is relied on (T8).
    if (names === "") files.distrustStandbyList();
    if (rule) await this.#terminateOldSenders(rule);
    // Recorded last, so that no barrier starts while an old walsender is left. Number 0 stands for the placeholder.
    files.recordLoaded({ rule: rule?.number ?? 0 });
    if (rule && changed) {
      log("info", "synchronous_standbys_changed", "Synchronous standbys changed", {
        standbys: describeWait(this.#ctx.state, rule),
      });
    }
  }

  /**
   * Prepares a standby for its promotion (R19). Writes are down, so three things run concurrently: saving the epoch,
   * closing under the new sync rule, and creating the history files that make PostgreSQL choose the granted timeline
   * (R17).
   */
  async #preparePromotion(rule: SyncRule, names: string): Promise<void> {
    const { pg, state, store, log } = this.#ctx;
    const grant = grantOf(state, rule.epoch);
    await Promise.all([
      store.enterEpoch(rule.epoch, grant ? { promotesTo: grant.timeline } : {}),
      this.server.close({ names }),
      grant ? pg.wal.createFillerHistory(grant.timeline) : null,
    ]);
    if (names === "") this.#files.distrustStandbyList();
    this.#files.recordLoaded({ rule: rule.number });
    log("info", "synchronous_standbys_prepared", "Set the standbys that commits will wait for after promotion", {
      standbys: describeWait(this.#ctx.state, rule),
    });
  }

  /**
   * Terminates walsenders that may still use the old list. Commits that they released must precede the barrier, or it
   * would not prove that the new rule's standbys hold them (R18, R20).
   */
  async #terminateOldSenders(rule: SyncRule): Promise<void> {
    const { state, pg } = this.#ctx;
    if (!isRuleChanging(state)) return;
    const { replication } = await pg.status.observe(SHORT_QUERY);
    const isOutdated = (applicationName: string): boolean => {
      const standby = parseApplicationName(applicationName);
      // Replication clients outside the cluster are in no list, so they cannot release a commit.
      return standby !== null && mustReconnect(state, rule, standby.copy);
    };
    await pg.sessions.terminateWalSenders(replication.map(({ name }) => name).filter(isOutdated));
  }
}

function describeWait(state: ClusterState, { required, standbys }: SyncRule): string {
  return describeQuorum(required, standbys.map(({ id }) => nameOf(state, id)));
}
