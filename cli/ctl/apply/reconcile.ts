/**
 * Reconciles a cluster with a manifest. Each step compares one part of the manifest with the cluster, and plans the
 * changes that remove the difference. A run that has failed halfway can therefore simply be repeated.
 *
 * @module
 */
import { readExactText } from "../../framework/input.ts";
import { escapeLine } from "../../framework/text.ts";
import { requireUsablePassword } from "../data/users.ts";
import type { ConfirmFlags } from "../options.ts";
import type { CtlSession } from "../session.ts";
import { planDatabases, planExtensions, planUsers } from "./catalog.ts";
import { type Manifest, parseManifest } from "./manifest.ts";
import { planRemovals, waitUntilServing } from "./members.ts";
import type { PlannedChange } from "./planned_change.ts";
import { planBackup, planRestart, planSettings, planTuning } from "./settings.ts";
import { planUpgrade } from "./upgrade.ts";

/** Lists what differs now, as far as that can be known before the first change. */
async function preview(
  session: CtlSession,
  manifest: Manifest,
  passwords: ReadonlyMap<string, string>,
): Promise<string[]> {
  const { nodes, parameters, hba } = manifest;
  const catalogChanges = [...await planUsers(session, manifest, passwords), ...await planDatabases(session, manifest)];
  // The cluster refuses rules that name a user or database which does not exist yet.
  const canCheckRules = !catalogChanges.some(({ createsObject }) => createsObject);
  const otherChanges = [
    ...await planRemovals(session, manifest),
    ...await planSettings(session, canCheckRules ? manifest : { parameters }),
    ...await planBackup(session, manifest),
    ...await planUpgrade(session, manifest),
  ];
  const memberNames = (await session.client.cluster()).members.map(({ name }) => name);
  const absentMembers = nodes?.filter((name) => !memberNames.includes(name)) ?? [];
  const uncheckedRules = canCheckRules ? [] : hba ?? [];

  return [
    ...catalogChanges.flatMap(({ lines }) => lines),
    ...absentMembers.map((name) => `${name} is not in the cluster yet; the command will wait for it to join`),
    ...otherChanges.flatMap(({ lines }) => lines),
    ...uncheckedRules.map((rule) => `= rule ${rule}`),
  ];
}

/** Plans and applies each step in turn, after the previous one has finished. Returns whether anything changed. */
async function reconcile(
  session: CtlSession,
  manifest: Manifest,
  passwords: ReadonlyMap<string, string>,
): Promise<boolean> {
  const { parameters, tune } = manifest;
  let hasChanged = false;
  const apply = async (changes: Promise<readonly PlannedChange[]>): Promise<void> => {
    for (const { lines, run } of await changes) {
      for (const line of lines) await session.note(escapeLine(line));
      await run();
      hasChanged ||= lines.length > 0;
    }
  };

  // Users and databases need only a primary, so applications do not have to wait for the last member.
  await waitUntilServing(session, []);
  await apply(planUsers(session, manifest, passwords));
  await apply(planDatabases(session, manifest));

  await waitUntilServing(session, manifest.nodes ?? []);
  await apply(planRemovals(session, manifest));
  // pg_hba rules may name the users and databases created above. One restart covers the settings and the tuning.
  await apply(planSettings(session, manifest));
  if (tune) await apply(planTuning(session));
  if (parameters || tune) await apply(planRestart(session));
  await apply(planExtensions(session, manifest));
  await apply(planBackup(session, manifest));
  // Last, because a change of the settings may remove a blocker of the upgrade.
  await apply(planUpgrade(session, manifest));
  return hasChanged;
}

/** Reads and validates each user's password file. */
async function readPasswords(session: CtlSession, manifest: Manifest): Promise<Map<string, string>> {
  const passwords = new Map<string, string>();
  for (const [name, user] of Object.entries(manifest.users)) {
    const password = (await readExactText(session.io, user.password_file)).replace(/\r?\n$/, "");
    requireUsablePassword(password, name);
    passwords.set(name, password);
  }

  return passwords;
}

/** Runs `ctl config apply`. The manifest and all password files are validated before the first change. */
export async function applyFile(session: CtlSession, path: string, flags: ConfirmFlags): Promise<void> {
  const manifest = parseManifest(await readExactText(session.io, path));
  const passwords = await readPasswords(session, manifest);

  const showsPreview = flags.dryRun || !flags.yes;
  if (showsPreview) {
    const unlistedEffects =
      "Passwords will be set from their files, missing extensions created, and PostgreSQL restarted if required.";
    const differences = await preview(session, manifest, passwords);
    if (!await session.mayProceed(flags, [...differences, unlistedEffects])) return;
  }

  const changed = await reconcile(session, manifest, passwords);
  await session.printSuccess({ changed }, "The cluster matches the file");
}
