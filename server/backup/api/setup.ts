import { join } from "node:path";
import { isDeepStrictEqual } from "node:util";
import { messageOf, pathExists, pollUntil } from "../../../base/mod.ts";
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
  BACKUP_TARGET,
  changedBackupTexts,
  leadsToArchive,
  SHARED_BACKUP_SETTINGS,
  withSharedSettings,
} from "../../platform/config/shared_settings.ts";
import { Problem } from "../../platform/http/problem.ts";
import { bindRoutes, type Route, type RouteCall } from "../../platform/http/route.ts";
import type { LocalNode } from "../../platform/local_node.ts";
import { logAtDebug, logger } from "../../platform/observe/logger.ts";
import { Question } from "../../platform/question.ts";
import { ARCHIVE, archivingMembers } from "../member.ts";
import { BACKUP_SETUP_API, type BackupSettingsChange, type BackupSettingsJson } from "../schemas.ts";
import { BACKUP_SETUP, currentSetup, formatCredentials, locationKeyOf, setupOf } from "../setup_state.ts";
import type { Trial, TrialResult } from "../repository/verification.ts";

/** A target that needs longer for a few small objects is of no use, and an operator waits. */
const CHECK_TIMEOUT_MS = 20_000;
const ANSWER_TIMEOUT_MS = CHECK_TIMEOUT_MS + 5000;
const BEGIN_WAIT_MS = 10_000;
const KEYS_POLL_MS = 50;
const NO_ATOMIC_CREATE =
  "This storage has no atomic create-if-absent. If a copy of this cluster claims the archive at " +
  "the same moment as the original, both can write to it for one round of uploads or deletions";
const LOG = logger("backup");

/** A refusal is an answer too, so that only a member that is down gives none. */
async function answerTrial(node: LocalNode, trial: Trial): Promise<{ found: TrialResult | null; why: string | null }> {
  const timeout = AbortSignal.timeout(CHECK_TIMEOUT_MS);
  try {
    const { runTrialStep } = await import("../repository/verification.ts");
    return { found: await runTrialStep(node, trial, AbortSignal.any([node.signal, timeout])), why: null };
  } catch (error) {
    const silence = `The target has not answered in ${CHECK_TIMEOUT_MS / 1000} s: check its address and the network`;
    return { found: null, why: timeout.aborted ? silence : messageOf(error) };
  }
}

function refusal(reasons: readonly string[]): Problem {
  return new Problem("conflict", `Nothing was changed. ${reasons.join(". ")}`);
}

function settingsToJson(node: LocalNode, { texts, credentials }: BackupSetup): BackupSettingsJson {
  const { own } = node.settings;
  const [inForce, inFile] = [withSharedSettings(own, texts), changedBackupTexts(own)];
  return {
    settings: SHARED_BACKUP_SETTINGS.map(({ name, property, row: { key, type } }) => ({
      key,
      value: type.format(configValue(inForce, "backup", property)),
      source: name in texts ? "cluster" : name in inFile ? "file" : "default",
    })),
    has_s3_credentials: Boolean(credentials ?? node.state(BACKUP_SETUP).fallback),
  };
}

/** Encryption or retention that only some nodes' files ask for would end when those nodes are removed. */
function requireSameProtection(checks: readonly { member: string; answer: { found: TrialResult | null } }[]): void {
  if (new Set(checks.map(({ answer }) => answer.found?.protection)).size <= 1) return;
  const values = checks.map(({ member, answer }) => `${member} has ${answer.found?.protection || "the defaults"}`);
  throw refusal([`The nodes' files differ: ${values.join("; ")}`, "Set these values for the whole cluster too"]);
}

/** A change of the backup settings that the members have checked. */
interface CheckedSetup {
  readonly setup: BackupSetup;
  /** What was in force when the check began. */
  readonly former: BackupSetup;
  /** Empty for no backups. */
  readonly target: string;
  /** Whether the change names the target, even the same. */
  readonly setsTarget: boolean;
  readonly setsCredentials: boolean;
  readonly warnings: readonly string[];
  readonly down: readonly number[];
}

/** Changes the cluster's configuration where backups are concerned: members try a new target, and the archive moves. */
export class BackupSettings {
  readonly #ha: Ha;
  readonly #question: Question<Trial, Awaited<ReturnType<typeof answerTrial>>>;

  constructor(ha: Ha) {
    this.#ha = ha;
    this.#question = new Question(ha.node, "try_backup_target", (trial: Trial) => answerTrial(ha.node, trial), {
      timeoutMs: ANSWER_TIMEOUT_MS,
    });
  }

  /** Commits any change of the configuration. */
  readonly commit = async (call: RouteCall, change: CheckedConfigChange, isDryRun: boolean): Promise<ConfigVersion> => {
    const checked = change.changes.some(({ name }) => leadsToArchive(name)) ? await this.#check(change) : null;
    if (isDryRun) return change.current;
    return checked
      ? await this.#commit(call, change, checked)
      : await commitConfigChange(this.#ha.forCall(call), change);
  };

  /** They show the settings with their defaults, and take credentials together with settings. */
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
        const given = Object.fromEntries(Object.entries(body.settings).map(([key, text]) => [`backup.${key}`, text]));
        // The first shared repository takes this node's other settings with it, such as the endpoint.
        const isFirst = BACKUP_TARGET in given && !(BACKUP_TARGET in node.settings.shared);
        const cluster = isFirst ? { ...changedBackupTexts(node.config), ...given } : given;
        const change = await checkConfigChange(ha, { ...NO_CHANGE, cluster, author: call.identity.caller });
        const checked = await this.#check(change, body.s3_credentials);
        if (!isDryRun) await this.#commit(call, change, checked);
        const down = checked.down.map((id) => node.nameOf(id));
        return { ...settingsToJson(node, checked.setup), down, warnings: checked.warnings };
      },
    });
  }

  /** @param keys Null removes the cluster's credentials. By default they stay, as long as the target is a bucket. */
  async #check(
    { request, next }: CheckedConfigChange,
    keys?: BackupSettingsChange["s3_credentials"],
  ): Promise<CheckedSetup> {
    const { node } = this.#ha;
    const [state, shared] = [node.state(BACKUP_SETUP), next.cluster.shared ?? {}];
    const target = shared[BACKUP_TARGET] ?? node.settings.own.backup.target ?? node.state(ARCHIVE).archive?.target ??
      "";
    const isBucket = target.startsWith("s3:");
    if (keys && !isBucket) throw new Problem("bad_request", "Only an s3:// target takes credentials: leave them out");
    const given = keys &&
      formatCredentials(keys.access_key_id, keys.secret_access_key);
    const former = currentSetup(node);
    const credentials = given === undefined ? former.credentials : given;
    const setup = { ...setupOf(state, shared), credentials: isBucket ? credentials : null };
    // The schedule and the retention can be changed while the target is away or full.
    const needsTrial = target !== "" && (keys !== undefined || Object.keys(request.cluster).some(leadsToArchive));
    const tried = needsTrial
      ? await this.#tryFromMembers(setup)
      : { down: archivingMembers(this.#ha.state()).filter(this.#isDown), warnings: [] };
    const setsCredentials = keys !== undefined || !isBucket && Boolean(state.fallback);
    return { setup, former, target, setsCredentials, setsTarget: BACKUP_TARGET in request.cluster, ...tried };
  }

  /**
   * The credentials and the settings are two entries of the log. New credentials go first, for their way alone, so
   * no member ever takes them to the former target or endpoint, wherever this is interrupted.
   */
  async #commit(
    call: RouteCall,
    change: CheckedConfigChange,
    { setup, former, target, setsTarget, setsCredentials, down }: CheckedSetup,
  ): Promise<ConfigVersion> {
    const ha = this.#ha.forCall(call);
    const { node } = ha;
    const { credentials } = setup;
    // The trial takes long, and credentials have no version that would show a change meanwhile.
    await ha.confirm();
    if (!isDeepStrictEqual(currentSetup(node), former)) {
      throw refusal(["Somebody else has just changed the backup settings: see pgraft ctl backup settings"]);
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
    LOG.info("The backup settings are changed", { target, keys: change.changes.map(({ name }) => name) });
    // The archive ends when no member reports a target, and one that is down can't take its report back.
    for (const member of target === "" ? down : []) {
      await node.internal.propose(ARCHIVE, { type: "target", member, report: null });
    }
    if (setsTarget) await node.waitFor(() => (node.state(ARCHIVE).archive?.target ?? "") === target, BEGIN_WAIT_MS);
    // The operator is told to copy that file next.
    if (target !== "" && node.kind === "data") {
      const limits = { clock: node.clock, timeoutMs: BEGIN_WAIT_MS, everyMs: KEYS_POLL_MS };
      await pollUntil(async () => await pathExists(join(node.config.node.dataDir, BACKUP_KEYS_FILE)) || null, limits);
    }
    if (archive && node.state(ARCHIVE).archive?.id !== archive.id) await this.#endArchive(former, archive.id, target);
    return version;
  }

  /** Throws unless the members can use a target. Returns those that are down, which only a target in use allows. */
  async #tryFromMembers(setup: BackupSetup): Promise<Pick<CheckedSetup, "down" | "warnings">> {
    const { node } = this.#ha;
    const probe = crypto.randomUUID();
    const ask = async (ids: readonly number[], step: Trial["step"], mayMiss = (_marker: string | null) => false) => {
      const members = ids.map((id) => ({ id, name: node.nameOf(id) }));
      const { answers, missing } = await this.#question.askEach(members, { setup, probe, step }, this.#isDown);
      const reasons = [...Map.groupBy(answers, ({ answer }) => answer.why)]
        .flatMap(([why, same]) => why === null ? [] : `${same.map(({ member }) => member).join(", ")}: ${why}`);
      if (!mayMiss(answers[0]?.answer.found?.marker ?? null)) {
        reasons.push(
          ...missing.map(({ member }) =>
            `${member} does not answer, and a new target is checked from every data member: start it, or remove it with pgraft ctl nodes remove ${member}`
          ),
        );
      }
      if (reasons.length > 0) throw refusal(reasons);
      return answers;
    };
    const all = archivingMembers(this.#ha.state());
    if (all.length === 0) throw refusal(["No member has a database yet; pgraft ctl status shows what they wait for"]);
    const checks = await ask(all, "check", (marker) => marker === node.state(ARCHIVE).archive?.marker);
    requireSameProtection(checks);
    const up = checks.map(({ member_id }) => member_id);
    const first = up.slice(0, 1);
    try {
      await ask(first, "put");
      await ask(up, "find");
    } finally {
      // A probe that stays is one byte, and must not hide the result.
      await ask(first, "remove").catch(logAtDebug("The probe was not removed from the target"));
    }
    const isAtomic = checks.every(({ answer }) => answer.found?.hasAtomicCreate);
    return { down: all.filter((id) => !up.includes(id)), warnings: isAtomic ? [] : [NO_ATOMIC_CREATE] };
  }

  /** Otherwise a restore from the former target would pass for the latest state. That target may be gone, though. */
  async #endArchive(setup: BackupSetup, ended: string, next: string): Promise<void> {
    const id = archivingMembers(this.#ha.state()).find((one) => !this.#isDown(one)) ?? this.#ha.node.id;
    const why = await this.#question.ask(id, { setup, probe: "", step: { ended, next } }).then(
      ({ why }) => why,
      messageOf,
    );
    if (why !== null) LOG.warning("The former backup target was not told that its archive has ended", { why });
  }

  readonly #isDown = (id: number): boolean => id !== this.#ha.node.id && this.#ha.reports.isLost(id);
}
