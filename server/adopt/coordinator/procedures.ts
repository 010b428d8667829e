/**
 * The adoption procedure for each kind of source: a Patroni cluster, a single server on this machine ("local"), or a
 * server on another machine ("remote"). The sequence is the same for all three:
 *
 * 1. Each member gets its configuration files.
 * 2. The source shuts down cleanly, at a checkpoint that every member has.
 * 3. Each node takes over its data directory, and pgraft starts.
 *
 * @module
 */
import type { Lsn } from "../../../base/mod.ts";
import type { AdoptionPlan } from "../messages.ts";
import type { AdoptionDraft } from "../plan.ts";
import type { AdoptionOutcome, Attempt } from "./attempt.ts";
import { finishRemote } from "./cut_over.ts";
import { adoptLocal, finishLocal, undoLocal } from "./local.ts";
import { adoptPatroni, finishPatroni, undoPatroni } from "./patroni.ts";
import { adoptRemote, undoRemote } from "./remote.ts";

interface AdoptionProcedure {
  /**
   * Carries out the result of a dry run. For a remote source it stops once the standbys stream. The switch to them,
   * called the cut-over, is a separate command (`cut_over.ts`).
   */
  adopt(attempt: Attempt, draft: AdoptionDraft, password: string | null): Promise<AdoptionOutcome>;
  /** Rolls the attempt back, and returns a sentence that describes the result. */
  undo(attempt: Attempt): Promise<string>;
  /**
   * Resumes an interrupted command. It never starts a cut-over that was not already decided.
   *
   * @param sourceLsn A remote source's shutdown checkpoint, as the operator has read it with pg_controldata.
   */
  finish(attempt: Attempt, sourceLsn: Lsn | null): Promise<AdoptionOutcome>;
}

/** The procedures, by the kind of source. */
export const PROCEDURES: Readonly<Record<AdoptionPlan["source"], AdoptionProcedure>> = {
  patroni: { adopt: adoptPatroni, undo: undoPatroni, finish: finishPatroni },
  local: { adopt: adoptLocal, undo: undoLocal, finish: finishLocal },
  remote: { adopt: adoptRemote, undo: undoRemote, finish: finishRemote },
};
