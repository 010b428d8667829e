/**
 * Coordinates the trial of new backup settings. Each database node tests the repository, and then looks for a probe
 * object that one of them has written, which shows that they all reach the same storage.
 *
 * @module
 */
import { messageOf } from "../../../base/mod.ts";
import type { Ha } from "../../ha/ha.ts";
import type { BackupSetup } from "../../platform/config/backup_setup.ts";
import { Problem } from "../../platform/http/problem.ts";
import type { LocalNode } from "../../platform/local_node.ts";
import { logAtDebug, logger } from "../../platform/observe/logger.ts";
import { MemberCall } from "../../platform/member_call.ts";
import { archivingMembers } from "../member.ts";
import type { EndNotice } from "../repository/marker.ts";
import type { Trial, TrialResult } from "../repository/trial.ts";

/** An operator is waiting, and a repository that needs longer for a few small objects is unusable anyway. */
const CHECK_TIMEOUT_MS = 20_000;
const REPLY_TIMEOUT_MS = CHECK_TIMEOUT_MS + 5000;

const END_NOT_RECORDED =
  "The previous backup repository could not be marked as ended. Do not restore to latest from it: " +
  "the restore would lack all later commits, and would not say so";
const NO_ATOMIC_CREATE = "This storage does not support atomic create-if-absent. " +
  "If this cluster and a copy of it acquire the archive simultaneously, both can write to it for one round of " +
  "uploads or deletions";

const LOG = logger("backup");

/** A node's reply to a step. */
interface TrialReply {
  /** The result of a successful `check`. Other steps have none. */
  readonly found: TrialResult | null;
  /** Why the step has failed, or null if it has succeeded. */
  readonly why: string | null;
}

type TrialReplies = Awaited<ReturnType<MemberCall<Trial, TrialReply>["callEach"]>>;

/** The result of a successful trial. */
export interface TrialOutcome {
  /** The nodes that could not take part. */
  readonly down: readonly number[];
  readonly warnings: readonly string[];
}

/** Runs a step on this node. Every failure becomes a reply, so a missing reply always means that the node is down. */
async function serveTrialStep(node: LocalNode, trial: Trial): Promise<TrialReply> {
  const timeout = AbortSignal.timeout(CHECK_TIMEOUT_MS);
  try {
    const { runTrialStep } = await import("../repository/trial.ts");
    return { found: await runTrialStep(node, trial, AbortSignal.any([node.signal, timeout])), why: null };
  } catch (error) {
    const seconds = CHECK_TIMEOUT_MS / 1000;
    const timedOut = `The backup repository did not respond within ${seconds} s. Check its address and the network`;
    return { found: null, why: timeout.aborted ? timedOut : messageOf(error) };
  }
}

/** Creates the API error for a settings change that was rejected before anything was committed. */
export function setupRefused(reasons: readonly string[]): Problem {
  return new Problem("conflict", `Nothing was changed. ${reasons.join(". ")}`);
}

/** Throws if the nodes differ in encryption or retention, which would silently weaken when some of them are removed. */
function requireSameProtection(checks: TrialReplies["answers"]): void {
  if (new Set(checks.map(({ answer }) => answer.found?.protection)).size <= 1) return;
  const values = checks.map(({ node, answer }) => `${node} has ${answer.found?.protection || "the defaults"}`);
  throw setupRefused([
    `The backup settings differ between the nodes' configuration files: ${values.join("; ")}`,
    "Include the differing settings in this change, so that all nodes use the same values",
  ]);
}

/** Throws if a node has failed a step or has not replied. Nodes with the same error are named together. */
function requireSuccess({ answers, missing }: TrialReplies): void {
  const reasons: string[] = [];
  for (const [why, group] of Map.groupBy(answers, ({ answer }) => answer.why)) {
    if (why !== null) reasons.push(`${group.map(({ node }) => node).join(", ")}: ${why}`);
  }
  for (const { node } of missing) {
    reasons.push(
      `${node} is unreachable, and a new repository must be checked from every database node. ` +
        `Start the node, or remove it with pgraft ctl node remove ${node}`,
    );
  }
  if (reasons.length > 0) throw setupRefused(reasons);
}

/** Sends trial steps to the database nodes, and serves those that other nodes send. */
export class RepositoryTrials {
  readonly #ha: Ha;
  readonly #call: MemberCall<Trial, TrialReply>;

  constructor(ha: Ha) {
    this.#ha = ha;
    this.#call = new MemberCall(ha.node, "try_backup_target", (trial: Trial) => serveTrialStep(ha.node, trial), {
      timeoutMs: REPLY_TIMEOUT_MS,
    });
  }

  /** Returns the IDs of the database nodes that are currently unreachable. */
  downNodes(): number[] {
    return archivingMembers(this.#ha.state()).filter(this.#isDown);
  }

  /** Throws unless the nodes can use the repository with these settings. */
  async run(setup: BackupSetup): Promise<TrialOutcome> {
    const { node } = this.#ha;
    const probe = crypto.randomUUID();
    const send = (ids: readonly number[], step: Trial["step"]): Promise<TrialReplies> => {
      const members = ids.map((id) => ({ id, name: node.nameOf(id) }));
      return this.#call.callEach(members, { setup, probe, step }, this.#isDown);
    };
    const all = archivingMembers(this.#ha.state());
    if (all.length === 0) {
      throw setupRefused(["No node has an initialized data directory yet. Run pgraft ctl status for details"]);
    }

    // A new repository or a copy must be checked from every node. For the current one, nodes may be down.
    const { answers, missing } = await send(all, "check");
    const isCurrentRepository = answers.some(({ answer }) => answer.found?.isCurrent);
    requireSuccess({ answers, missing: isCurrentRepository ? [] : missing });
    requireSameProtection(answers);

    // One node writes the probe and all must find it. This detects a path that is a separate directory on each node.
    const up = answers.map(({ node_id }) => node_id);
    const writer = up.slice(0, 1);
    try {
      requireSuccess(await send(writer, "put"));
      requireSuccess(await send(up, "find"));
    } finally {
      // A leftover probe is one byte, so a failure to remove it must not hide the result.
      await send(writer, "remove").then(requireSuccess).catch(
        logAtDebug("Could not remove the test object from the backup repository"),
      );
    }
    const isAtomic = answers.every(({ answer }) => answer.found?.hasAtomicCreate);
    return { down: all.filter((id) => !up.includes(id)), warnings: isAtomic ? [] : [NO_ATOMIC_CREATE] };
  }

  /**
   * Has one node write an end notice to the former repository, so that a restore from there is not mistaken for the
   * latest state. A failure is only a warning, because that repository may no longer exist.
   *
   * @param setup The settings with which the former repository is reached.
   * @returns The warnings for the operator.
   */
  async endArchive(setup: BackupSetup, notice: EndNotice): Promise<string[]> {
    const id = archivingMembers(this.#ha.state()).find((candidate) => !this.#isDown(candidate)) ?? this.#ha.node.id;
    try {
      const { why } = await this.#call.ask(id, { setup, probe: "", step: notice });
      if (why !== null) throw new Error(why);
      return [];
    } catch (error) {
      LOG.warning("archive_end_not_recorded", "Could not mark the archive in the previous backup repository as ended", {
        reason: messageOf(error),
      });
      return [END_NOT_RECORDED];
    }
  }

  readonly #isDown = (id: number): boolean => id !== this.#ha.node.id && this.#ha.reports.isLost(id);
}
