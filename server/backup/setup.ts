import { join } from "node:path";
import { messageOf, pathExists, pollUntil } from "../../base/mod.ts";
import { BACKUP_KEYS_FILE } from "../../pg/archive/mod.ts";
import type { Ha } from "../ha/ha.ts";
import {
  backupSettingsOf,
  type BackupSetup,
  changedBackupTexts,
  SHARED_BACKUP_SETTINGS,
} from "../platform/config/backup_setup.ts";
import { configValue } from "../platform/config/node_config.ts";
import { Problem } from "../platform/http/problem.ts";
import { bindRoutes, type Route } from "../platform/http/route.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { logAtDebug, logger } from "../platform/observe/logger.ts";
import { Question } from "../platform/peers/question.ts";
import { ARCHIVE, archivingMembers } from "./member.ts";
import { BACKUP_SETUP_API, type BackupSettingsChange, type BackupSettingsJson } from "./schemas.ts";
import { BACKUP_SETUP } from "./setup_state.ts";
import type { Trial } from "./target_check.ts";

/** A target that needs longer for a few small objects is of no use, and an operator waits. */
const CHECK_TIMEOUT_MS = 20_000;
const ANSWER_TIMEOUT_MS = CHECK_TIMEOUT_MS + 5000;
const BEGIN_WAIT_MS = 10_000;
const KEYS_POLL_MS = 50;
const LOG = logger("backup");

/** A refusal is an answer too, so that only a member that is down gives none. */
async function answerTrial(node: LocalNode, trial: Trial): Promise<{ marker: string | null; why: string | null }> {
  const timeout = AbortSignal.timeout(CHECK_TIMEOUT_MS);
  try {
    const { tryTarget } = await import("./target_check.ts");
    return { marker: await tryTarget(node, trial, AbortSignal.any([node.signal, timeout])), why: null };
  } catch (error) {
    const silence = `The target has not answered in ${CHECK_TIMEOUT_MS / 1000} s: check its address and the network`;
    return { marker: null, why: timeout.aborted ? silence : messageOf(error) };
  }
}

function refusal(reasons: readonly string[]): Problem {
  return new Problem("conflict", `Nothing was changed. ${reasons.join(". ")}`);
}

/** The setup after a change, whose texts are checked and brought into their one form. */
function changedSetup(former: BackupSetup, change: BackupSettingsChange): BackupSetup {
  const given = { ...former.given };
  for (const [key, text] of Object.entries(change.settings)) {
    const row = SHARED_BACKUP_SETTINGS.find(({ row }) => row.key === key)?.row;
    if (!row) {
      const keys = SHARED_BACKUP_SETTINGS.map(({ row }) => row.key).join(", ");
      throw new Problem("bad_request", `${key} is no backup setting of the cluster; allowed: ${keys}`);
    }
    const parsed = row.type.parse(text);
    // The text is not repeated, because a URL may hold a password.
    if (!parsed.ok) throw new Problem("bad_request", `${key} has a wrong value; allowed: ${row.type.allowed}`);
    given[key] = row.type.format(parsed.value);
  }
  const keys = change.s3_credentials;
  const text = keys && `aws_access_key_id = ${keys.access_key_id}\naws_secret_access_key = ${keys.secret_access_key}\n`;
  const setup = { ...former, given, credentials: text === undefined ? former.credentials : text };
  if (targetOf(setup).startsWith("s3:")) return setup;
  if (text) throw new Problem("bad_request", "Only an s3:// target takes credentials: leave them out");
  return { ...setup, credentials: null };
}

/** Empty for no backups. */
function targetOf({ given, inherited }: BackupSetup): string {
  return given["target"] ?? inherited["target"] ?? "";
}

function settingsToJson({ config }: LocalNode, setup: BackupSetup): BackupSettingsJson {
  const inForce = { ...config, backup: backupSettingsOf(config, setup) };
  const layers = [
    ["setup", setup.given],
    ["member", config.backup.target === null ? setup.inherited : {}],
    ["file", changedBackupTexts(config)],
  ] as const;
  return {
    settings: SHARED_BACKUP_SETTINGS.map(({ property, row: { key, type } }) => ({
      key,
      value: type.format(configValue(inForce, "backup", property)),
      source: layers.find(([, texts]) => key in texts)?.[0] ?? "default",
    })),
    has_s3_credentials: setup.credentials !== null,
  };
}

/** The routes that show and change the cluster's backup settings. */
export function backupSetupRoutes(ha: Ha): Route[] {
  const { node } = ha;
  const question = new Question(node, "try_backup_target", (trial: Trial) => answerTrial(node, trial), {
    timeoutMs: ANSWER_TIMEOUT_MS,
  });

  /** Throws unless the members can use a target. Returns those that are down, which only a target in use allows. */
  async function checkFromMembers(setup: BackupSetup): Promise<number[]> {
    const probe = crypto.randomUUID();
    const ask = async (ids: readonly number[], step: Trial["step"], mayMiss = (_marker: string | null) => false) => {
      const members = ids.map((id) => ({ id, name: node.nameOf(id) }));
      const { answers, missing } = await question.askEach(members, { setup, probe, step }, isDown);
      const reasons = [...Map.groupBy(answers, ({ answer }) => answer.why)]
        .flatMap(([why, same]) => why === null ? [] : `${same.map(({ member }) => member).join(", ")}: ${why}`);
      if (!mayMiss(answers[0]?.answer.marker ?? null)) {
        reasons.push(
          ...missing.map(({ member }) =>
            `${member} does not answer, and a new target is checked from every data member: start it, or remove it with pgraft ctl nodes remove ${member}`
          ),
        );
      }
      if (reasons.length > 0) throw refusal(reasons);
      return answers.map(({ member_id }) => member_id);
    };
    const all = archivingMembers(ha.state());
    if (all.length === 0) throw refusal(["No member has a database yet; pgraft ctl status shows what they wait for"]);
    const up = await ask(all, "check", (marker) => marker === node.state(ARCHIVE).archive?.marker);
    const first = up.slice(0, 1);
    try {
      await ask(first, "put");
      await ask(up, "find");
    } finally {
      // A probe that stays is one byte, and must not hide the result.
      await ask(first, "remove").catch(logAtDebug("The probe was not removed from the target"));
    }
    return all.filter((id) => !up.includes(id));
  }

  /** Otherwise a restore from the former target would pass for the latest state. That target may be gone, though. */
  async function endArchive(setup: BackupSetup, ended: string, next: string): Promise<void> {
    const id = archivingMembers(ha.state()).find((one) => !isDown(one)) ?? node.id;
    const why = await question.ask(id, { setup, probe: "", step: { ended, next } }).then(({ why }) => why, messageOf);
    if (why !== null) LOG.warning("The former backup target was not told that its archive has ended", { why });
  }

  function isDown(id: number): boolean {
    return id !== node.id && ha.reports.isLost(id);
  }

  return bindRoutes(BACKUP_SETUP_API, {
    "GET /v1/backup-settings": async (_input, call) => {
      // Without a leader, what this node knows is still of use.
      if (node.status().leaderId !== 0) await ha.confirmedFor(call);
      return settingsToJson(node, node.state(BACKUP_SETUP));
    },
    "PATCH /v1/backup-settings": async ({ body, dry_run: isDryRun }, call) => {
      await ha.confirmedFor(call);
      const [former, { archive }] = [node.state(BACKUP_SETUP), node.state(ARCHIVE)];
      const setup = changedSetup(former, body);
      const target = targetOf(setup);
      // The schedule and the retention can be changed while the target is away or full.
      const needsCheck = target !== "" &&
        (body.s3_credentials !== undefined || Object.keys(body.settings).some((key) => /^(target$|s3_)/.test(key)));
      const down = needsCheck ? await checkFromMembers(setup) : archivingMembers(ha.state()).filter(isDown);
      const answer = { ...settingsToJson(node, setup), down: down.map((id) => node.nameOf(id)) };
      if (isDryRun) return answer;
      const { version, given, credentials } = setup;
      const { kind } = await node.proposer.proposeOnce(
        BACKUP_SETUP,
        { type: "set", version, given, credentials },
        call,
      );
      if (kind === "refused") {
        throw refusal(["Somebody else has just changed the backup settings: see pgraft ctl backup settings"]);
      }
      LOG.info("The backup settings are changed", { target, keys: Object.keys(body.settings) });
      // The archive ends when no member reports a target, and one that is down can't take its report back.
      for (const member of target === "" ? down : []) {
        await node.internal.propose(ARCHIVE, { type: "target", member, report: null });
      }
      if ("target" in body.settings) {
        await node.waitFor(() => (node.state(ARCHIVE).archive?.target ?? "") === target, BEGIN_WAIT_MS);
      }
      // The operator is told to copy that file next.
      if (target !== "" && node.kind === "data") {
        const limits = { clock: node.clock, timeoutMs: BEGIN_WAIT_MS, everyMs: KEYS_POLL_MS };
        await pollUntil(async () => await pathExists(join(node.config.node.dataDir, BACKUP_KEYS_FILE)) || null, limits);
      }
      if (archive && node.state(ARCHIVE).archive?.id !== archive.id) await endArchive(former, archive.id, target);
      return answer;
    },
  });
}
