/**
 * Changes the cluster's backup settings. A change of the repository is first tried from the database nodes
 * (`trials.ts`), so that a typo or a missing mount is refused instead of interrupting archiving.
 *
 * @module
 */
import { join } from "node:path";
import { isDeepStrictEqual } from "node:util";
import { pathExists, pollUntil } from "../../../base/mod.ts";
import { BACKUP_KEYS_FILE } from "../../../pg/backup/archive/mod.ts";
import type { ConfigVersion } from "../../../pg/cluster/mod.ts";
import {
  checkConfigChange,
  type CheckedConfigChange,
  commitConfigChange,
  NO_CHANGE,
} from "../../ha/config/cluster_config.ts";
import type { Ha } from "../../ha/ha.ts";
import type { BackupSetup } from "../../platform/config/backup_setup.ts";
import { configValue } from "../../platform/config/node_config.ts";
import {
  BACKUP_REPOSITORY_SETTING,
  changedBackupTexts,
  isRepositorySetting,
  SHARED_BACKUP_SETTINGS,
  withSharedSettings,
} from "../../platform/config/shared_settings.ts";
import { Problem } from "../../platform/http/problem.ts";
import { bindRoutes, type Route, type RouteCall } from "../../platform/http/route.ts";
import type { LocalNode } from "../../platform/local_node.ts";
import { logger } from "../../platform/observe/logger.ts";
import { ARCHIVE } from "../member.ts";
import { BACKUP_SETUP_API, type BackupSettingsChange, type BackupSettingsJson } from "../schemas.ts";
import { BACKUP_SETUP, currentSetup, formatCredentials, locationKeyOf, setupOf } from "../setup_state.ts";
import { RepositoryTrials, setupRefused, type TrialOutcome } from "./trials.ts";

const BEGIN_WAIT_MS = 10_000;
const KEYS_POLL_MS = 50;
const LOG = logger("backup");

function settingsToJson(node: LocalNode, { texts, credentials }: BackupSetup): BackupSettingsJson {
  const local = node.settings.own;
  const effective = withSharedSettings(local, texts);
  const inFile = changedBackupTexts(local);
  const sourceOf = (name: string): "cluster" | "file" | "default" => {
    if (name in texts) return "cluster";
    return name in inFile ? "file" : "default";
  };
  return {
    settings: SHARED_BACKUP_SETTINGS.map(({ name, property, row: { key, type } }) => ({
      key,
      value: type.format(configValue(effective, "backup", property)),
      source: sourceOf(name),
    })),
    has_s3_credentials: Boolean(credentials ?? node.state(BACKUP_SETUP).fallback),
  };
}

/** A change of the backup settings that the nodes have checked. */
interface CheckedSetup extends TrialOutcome {
  readonly setup: BackupSetup;
  /** What was in effect when the check began. */
  readonly former: BackupSetup;
  /** The repository's name, or empty to turn backups off. */
  readonly repository: string;
  /** Whether the request names a repository, even the current one. */
  readonly setsRepository: boolean;
  readonly setsCredentials: boolean;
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
    const checked = change.changes.some(({ name }) => isRepositorySetting(name)) ? await this.#check(change) : null;
    if (isDryRun) return change.current;
    return checked
      ? await this.#commit(call, change, checked)
      : await commitConfigChange(this.#ha.forCall(call), change);
  };

  /** The routes for the backup settings. Unlike the general ones, they show defaults and accept credentials. */
  routes(): Route[] {
    const { node } = this.#ha;
    return bindRoutes(BACKUP_SETUP_API, {
      "GET /v1/backup-settings": async (_input, call) => {
        // Without a leader, what this node knows is still of use.
        if (node.status().leaderId !== 0) await this.#ha.confirmedFor(call);
        return settingsToJson(node, currentSetup(node));
      },
      "PATCH /v1/backup-settings": async ({ body, dry_run: isDryRun }, call) => {
        const ha = this.#ha.forCall(call);
        const requested = Object.fromEntries(
          Object.entries(body.settings).map(([key, text]) => [`backup.${key}`, text]),
        );
        // The first shared repository takes this node's other settings with it, such as the endpoint.
        const isFirst = BACKUP_REPOSITORY_SETTING in requested && !(BACKUP_REPOSITORY_SETTING in node.settings.shared);
        const cluster = isFirst ? { ...changedBackupTexts(node.config), ...requested } : requested;
        const change = await checkConfigChange(ha, { ...NO_CHANGE, cluster, author: call.identity.caller });
        const checked = await this.#check(change, body.s3_credentials);
        if (!isDryRun) await this.#commit(call, change, checked);
        const down = checked.down.map((id) => node.nameOf(id));
        return { ...settingsToJson(node, checked.setup), down, warnings: checked.warnings };
      },
    });
  }

  /**
   * Works out the setup after a change, and tries it on the nodes if necessary.
   *
   * @param keys New credentials, or null to remove them. If omitted, they stay as long as the repository is a bucket.
   */
  async #check(
    { request, next }: CheckedConfigChange,
    keys?: BackupSettingsChange["s3_credentials"],
  ): Promise<CheckedSetup> {
    const { node } = this.#ha;
    const state = node.state(BACKUP_SETUP);
    const shared = next.cluster.shared ?? {};
    const configured = shared[BACKUP_REPOSITORY_SETTING] ?? node.settings.own.backup.target;
    const repository = configured ?? node.state(ARCHIVE).archive?.target ?? "";
    const isBucket = repository.startsWith("s3:");
    if (keys && !isBucket) throw new Problem("bad_request", "Only an s3:// target takes credentials: leave them out");

    const former = currentSetup(node);
    let { credentials } = former;
    if (keys === null) credentials = null;
    else if (keys) credentials = formatCredentials(keys.access_key_id, keys.secret_access_key);
    const setup = { ...setupOf(state, shared), credentials: isBucket ? credentials : null };

    // The schedule and the retention can be changed while the repository is unavailable or full.
    const needsTrial = repository !== "" &&
      (keys !== undefined || Object.keys(request.cluster).some(isRepositorySetting));
    const tried = needsTrial ? await this.#trials.run(setup) : { down: this.#trials.downNodes(), warnings: [] };
    const setsCredentials = keys !== undefined || (!isBucket && Boolean(state.fallback));
    return {
      setup,
      former,
      repository,
      setsCredentials,
      setsRepository: BACKUP_REPOSITORY_SETTING in request.cluster,
      ...tried,
    };
  }

  /**
   * Commits a checked change, and waits for it to take effect. New credentials are staged before the configuration
   * changes and committed after it, for the reason given in `setup_state.ts`.
   */
  async #commit(
    call: RouteCall,
    change: CheckedConfigChange,
    { setup, former, repository, setsRepository, setsCredentials, down }: CheckedSetup,
  ): Promise<ConfigVersion> {
    const ha = this.#ha.forCall(call);
    const { node } = ha;
    const { credentials } = setup;
    // The trial takes long, and credentials have no version number, so compare to detect a concurrent change.
    await ha.confirm();
    if (!isDeepStrictEqual(currentSetup(node), former)) {
      throw setupRefused(["Somebody else has just changed the backup settings: see pgraft ctl backup settings"]);
    }

    const { archive } = node.state(ARCHIVE);
    const movesCredentials = setsCredentials || credentials !== former.credentials ||
      node.state(BACKUP_SETUP).next !== null;
    if (movesCredentials) {
      const way = locationKeyOf(change.next.cluster.shared ?? {});
      const prepare = { type: "prepare", way, credentials, former: former.credentials } as const;
      await node.internal.proposeStep(BACKUP_SETUP, prepare, call.deadline);
    }
    const version = await commitConfigChange(ha, change);
    if (movesCredentials) await node.internal.propose(BACKUP_SETUP, { type: "commit", credentials });
    LOG.info("The backup settings are changed", { target: repository, keys: change.changes.map(({ name }) => name) });

    if (repository === "") {
      // The archive ends when no node reports a repository, and a node that is down can't withdraw its own report.
      for (const member of down) await node.internal.propose(ARCHIVE, { type: "target", member, report: null });
    }
    if (setsRepository) {
      await node.waitFor(() => (node.state(ARCHIVE).archive?.target ?? "") === repository, BEGIN_WAIT_MS);
    }
    // Wait for the key file, because the operator is told to copy it next.
    if (repository !== "" && node.kind === "data") {
      const limits = { clock: node.clock, timeoutMs: BEGIN_WAIT_MS, everyMs: KEYS_POLL_MS };
      await pollUntil(async () => await pathExists(join(node.config.node.dataDir, BACKUP_KEYS_FILE)) || null, limits);
    }
    if (archive && node.state(ARCHIVE).archive?.id !== archive.id) {
      await this.#trials.endArchive(former, archive.id, repository);
    }
    return version;
  }
}
