/**
 * Changes the cluster's backup settings. A change of the repository is first tried from the database nodes
 * (`trials.ts`), so that a typo or a missing mount is refused instead of interrupting archiving.
 *
 * @module
 */
import { join } from "node:path";
import { isDeepStrictEqual } from "node:util";
import { pathExists, pollUntil } from "../../../base/mod.ts";
import {
  BACKUP_KEYS_FILE,
  isSameLocation,
  type RepositoryLocation,
  type WalArchive,
} from "../../../pg/backup/archive/mod.ts";
import type { ConfigVersion } from "../../../pg/cluster/mod.ts";
import { type CheckedConfigChange, commitConfigChange } from "../../cluster_config/change.ts";
import type { Ha } from "../../ha/ha.ts";
import type { BackupSetup } from "../../platform/config/backup_setup.ts";
import {
  BACKUP_REPOSITORY_SETTING,
  isRepositorySetting,
  withSharedSettings,
} from "../../platform/config/shared_settings.ts";
import { Problem } from "../../platform/http/problem.ts";
import type { RouteCall } from "../../platform/http/route.ts";
import type { LocalNode } from "../../platform/local_node.ts";
import { logger } from "../../platform/observe/logger.ts";
import { ARCHIVE } from "../member.ts";
import type { EndNotice } from "../repository/marker.ts";
import { BACKUP_SETUP, currentSetup, locationKeyOf, locationOf, setupOf } from "../setup_state.ts";
import { RepositoryTrials, setupRefused, type TrialOutcome } from "./trials.ts";

/** The value of the repository setting that turns backups off. */
const BACKUPS_OFF = "";
const APPLY_WAIT_MS = 10_000;
const KEYS_POLL_MS = 50;
const LOG = logger("backup");

/** What a request does to the cluster's S3 credentials. They are always dropped if the repository is not a bucket. */
export type CredentialsChange = { readonly kind: "keep" | "remove" } | {
  readonly kind: "set";
  readonly credentials: string;
};

function credentialsAfter(change: CredentialsChange, current: string | null): string | null {
  if (change.kind === "set") return change.credentials;
  return change.kind === "keep" ? current : null;
}

/** A change of the backup settings that the nodes have checked. */
interface CheckedSetup extends TrialOutcome {
  readonly setup: BackupSetup;
  /** What was in effect when the check began. */
  readonly former: BackupSetup;
  /** The repository's name, or {@linkcode BACKUPS_OFF}. */
  readonly repository: string;
  /** Whether the request names a repository, even the current one. */
  readonly setsRepository: boolean;
  /** Whether the credentials must be committed even if they are unchanged. */
  readonly setsCredentials: boolean;
}

interface AppliedSetup {
  readonly version: ConfigVersion;
  readonly warnings: readonly string[];
}

/** Checks and commits configuration changes that may concern backups. */
export class BackupSettings {
  readonly #ha: Ha;
  readonly #trials: RepositoryTrials;

  constructor(ha: Ha) {
    this.#ha = ha;
    this.#trials = new RepositoryTrials(ha);
  }

  /** Commits any configuration change, after a trial if it affects the repository's location. */
  readonly commit = async (call: RouteCall, change: CheckedConfigChange, isDryRun: boolean): Promise<ConfigVersion> => {
    const affectsRepository = change.changes.some(({ name }) => isRepositorySetting(name));
    const checked = affectsRepository ? await this.check(change, { kind: "keep" }) : null;
    if (isDryRun) return change.current;
    if (checked) return (await this.apply(call, change, checked)).version;
    return await commitConfigChange(this.#ha.forCall(call), change);
  };

  /** Works out the setup after a change, and tries it on the nodes if necessary. */
  async check({ request, next }: CheckedConfigChange, credentialsChange: CredentialsChange): Promise<CheckedSetup> {
    const { node } = this.#ha;
    const state = node.state(BACKUP_SETUP);
    const shared = next.cluster.shared ?? {};
    // The cluster-wide setting overrides this node's file. If neither names a repository, the current one stays.
    const configured = shared[BACKUP_REPOSITORY_SETTING] ?? node.settings.own.backup.repository;
    const repository = configured ?? node.state(ARCHIVE).archive?.target ?? BACKUPS_OFF;
    const isBucket = repository.startsWith("s3:");
    if (credentialsChange.kind === "set" && !isBucket) {
      throw new Problem("bad_request", "Credentials can be specified only for an s3:// repository");
    }

    const former = currentSetup(node);
    const credentials = isBucket ? credentialsAfter(credentialsChange, former.credentials) : null;
    const setup = { ...setupOf(state, shared), credentials };

    // The schedule and the retention can be changed while the repository is unavailable or full.
    const changesAccess = credentialsChange.kind !== "keep" || Object.keys(request.cluster).some(isRepositorySetting);
    const needsTrial = repository !== BACKUPS_OFF && changesAccess;
    const tried = needsTrial ? await this.#trials.run(setup) : { down: this.#trials.downNodes(), warnings: [] };

    // The fallback is the credentials that one node has shared for nodes without their own. Committing credentials
    // clears it, which is also needed when the repository is no longer a bucket.
    const dropsFallback = !isBucket && Boolean(state.fallback);
    const setsCredentials = credentialsChange.kind !== "keep" || dropsFallback;
    return {
      setup,
      former,
      repository,
      setsCredentials,
      setsRepository: BACKUP_REPOSITORY_SETTING in request.cluster,
      ...tried,
    };
  }

  /** Commits a checked change, waits for it to take effect, and ends the archive that it replaces. */
  async apply(call: RouteCall, change: CheckedConfigChange, checked: CheckedSetup): Promise<AppliedSetup> {
    const { former, repository, down } = checked;
    const ha = this.#ha.forCall(call);
    const { node } = ha;
    // The trial takes long, and credentials have no version number, so compare to detect a concurrent change.
    await ha.confirm();
    if (!isDeepStrictEqual(currentSetup(node), former)) {
      throw setupRefused([
        "The backup settings were changed concurrently. Review them with pgraft ctl backup settings",
      ]);
    }

    const { archive } = node.state(ARCHIVE);
    const version = await commitWithCredentials(ha, call, change, checked);
    LOG.info("backup_settings_changed", "Backup settings changed", {
      repository,
      settings: change.changes.map(({ name }) => name),
    });

    if (repository === BACKUPS_OFF) {
      // The archive ends when no node reports a repository, and a node that is down can't withdraw its own report.
      for (const member of down) await node.internal.propose(ARCHIVE, { type: "target", member, report: null });
    }
    await waitUntilApplied(node, checked);
    const notice = archive && endNoticeOf(node, archive, checked);
    return { version, warnings: notice ? await this.#trials.endArchive(former, notice) : [] };
  }
}

function locationInSetup(node: LocalNode, { texts }: BackupSetup): RepositoryLocation {
  const { backup } = withSharedSettings(node.settings.own, texts);
  return locationOf(backup.repository ?? BACKUPS_OFF, backup);
}

/** Returns the notice for the former location, or null if the archive stays there. `before` precedes the change. */
function endNoticeOf(
  node: LocalNode,
  before: WalArchive,
  { setup, former, repository }: CheckedSetup,
): EndNotice | null {
  const notice = { archive: before.id, next: repository };
  const { archive } = node.state(ARCHIVE);
  if (archive?.id !== before.id) return { ...notice, movedAtClaim: null };
  // This node's own file may have named another path to the repository, or none, so the archive is compared too.
  const location = locationInSetup(node, setup);
  if (isSameLocation(location, before) || isSameLocation(location, locationInSetup(node, former))) return null;
  // If the primary has not committed the move yet, it renews no claim until it has.
  const { movedAtClaim } = archive;
  const hasMoved = movedAtClaim !== undefined && movedAtClaim !== before.movedAtClaim;
  return { ...notice, movedAtClaim: hasMoved ? movedAtClaim : archive.claim.number + 1 };
}

/**
 * Commits the configuration and its credentials, which takes several log entries. The credentials are first staged for
 * the new location only, so that an interruption never causes them to be sent to the wrong service.
 */
async function commitWithCredentials(
  ha: Ha,
  call: RouteCall,
  change: CheckedConfigChange,
  { setup, former, setsCredentials }: CheckedSetup,
): Promise<ConfigVersion> {
  const { node } = ha;
  const { credentials } = setup;
  // An interrupted change leaves staged credentials behind, which this change must replace.
  const hasInterruptedChange = node.state(BACKUP_SETUP).next !== null;
  const changesCredentials = setsCredentials || credentials !== former.credentials;
  if (!changesCredentials && !hasInterruptedChange) return await commitConfigChange(ha, change);

  const location = locationKeyOf(change.next.cluster.shared ?? {});
  const prepare = { type: "prepare", way: location, credentials, former: former.credentials } as const;
  await node.internal.proposeStep(BACKUP_SETUP, prepare, call.deadline);
  const version = await commitConfigChange(ha, change);
  await node.internal.propose(BACKUP_SETUP, { type: "commit", credentials });
  return version;
}

/**
 * Waits for the archive to begin, move or end, and for the key file, which the operator copies next. A timeout is not
 * an error: the change is already committed, and takes effect in the background.
 */
async function waitUntilApplied(
  node: LocalNode,
  { repository, setsRepository, setup, former }: CheckedSetup,
): Promise<void> {
  const location = { ...locationInSetup(node, setup), target: repository };
  if (setsRepository || location.endpoint !== locationInSetup(node, former).endpoint) {
    const isApplied = (): boolean => isSameLocation(node.state(ARCHIVE).archive ?? { target: BACKUPS_OFF }, location);
    await node.waitFor(isApplied, APPLY_WAIT_MS);
  }
  if (repository === BACKUPS_OFF || node.kind !== "database") return;

  const keyFile = join(node.config.node.dataDir, BACKUP_KEYS_FILE);
  const limits = { clock: node.clock, timeoutMs: APPLY_WAIT_MS, everyMs: KEYS_POLL_MS };
  await pollUntil(async () => await pathExists(keyFile) ? keyFile : null, limits);
}
