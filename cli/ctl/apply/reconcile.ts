/**
 * Reconciles a cluster with a manifest. Each step compares one part of the manifest with the cluster, and plans the
 * changes that remove the difference. A run that has failed halfway can therefore simply be repeated.
 *
 * @module
 */
import { messageOf, pause, present, systemClock } from "../../../base/mod.ts";
import { createScramVerifier } from "../../../pg/protocol/mod.ts";
import type { BodyFor } from "../../../server/api/mod.ts";
import { tuningComment } from "../../../server/ha/postgres/tuning.ts";
import type { ClusterJson } from "../../../server/ha/schemas.ts";
import { commandFailure } from "../../framework/failure.ts";
import { readExactText } from "../../framework/input.ts";
import { compact, escapeLine } from "../../framework/text.ts";
import { ApiFailure } from "../api_failure.ts";
import { submitJob } from "../cluster/jobs.ts";
import { followUpgrade, RUNNING_UPGRADE_STAGES, runUpgrade, upgradeSummaryLines } from "../cluster/upgrade.ts";
import { configChangeBody, fetchConfig, formatConfigChange } from "../config/changes.ts";
import { addExtension } from "../data/extension.ts";
import { requireUsablePassword } from "../data/users.ts";
import { followOperation } from "../follow.ts";
import { isMemberServing } from "../members.ts";
import type { ConfirmFlags } from "../options.ts";
import { type CtlSession, currentAuthor } from "../session.ts";
import { APPLIED_NAMES, type Manifest, parseManifest, settingsToSend } from "./manifest.ts";

const SWITCHOVER = { tries: 4, retryMs: 3000 };

/** A planned change. */
interface Change {
  /** Its description; empty if no difference is known, as when a password is set again. */
  readonly lines: readonly string[];
  /** Whether it creates a user or a database, which pg_hba rules may refer to. */
  readonly createsObject?: boolean;
  run(): Promise<unknown>;
}

/** Plans and applies the steps in order. Each step sees the cluster as the previous steps have left it. */
class Reconciler {
  constructor(
    private readonly session: CtlSession,
    private readonly manifest: Manifest,
    private readonly passwords: ReadonlyMap<string, string>,
  ) {}

  /** Lists what differs now, as far as that can be known before the first change. */
  async preview(): Promise<string[]> {
    const { members, hba } = this.manifest;
    const catalogChanges = [...await this.#planUsers(), ...await this.#planDatabases()];
    // The cluster refuses rules that name a user or database which does not exist yet.
    const canCheckRules = !catalogChanges.some(({ createsObject }) => createsObject);
    const otherChanges = [
      ...await this.#planRemovals(),
      ...await this.#planSettings({ withRules: canCheckRules }),
      ...await this.#planBackup(),
      ...await this.#planUpgrade(),
    ];
    const memberNames = (await this.session.client.cluster()).members.map(({ name }) => name);
    const absentMembers = members?.filter((name) => !memberNames.includes(name)) ?? [];
    const uncheckedRules = canCheckRules ? [] : hba ?? [];

    return [
      ...catalogChanges.flatMap(({ lines }) => lines),
      ...absentMembers.map((name) => `${name} is no member, and is waited for`),
      ...otherChanges.flatMap(({ lines }) => lines),
      ...uncheckedRules.map((rule) => `= rule ${rule}`),
    ];
  }

  /** Returns whether anything has changed. */
  async run(): Promise<boolean> {
    const { parameters, tune } = this.manifest;
    let hasChanged = false;
    const apply = async (changes: Promise<readonly Change[]>): Promise<void> => {
      for (const { lines, run } of await changes) {
        for (const line of lines) await this.session.note(escapeLine(line));
        await run();
        hasChanged ||= lines.length > 0;
      }
    };

    // Users and databases need only a primary, so applications do not have to wait for the last member.
    await this.#waitUntilServing([]);
    await apply(this.#planUsers());
    await apply(this.#planDatabases());

    await this.#waitUntilServing(this.manifest.members ?? []);
    await apply(this.#planRemovals());
    await apply(this.#planSettings({ withRules: true }));
    if (tune) await apply(this.#planTuning());
    if (parameters || tune) await apply(this.#planRestart());
    await apply(this.#planExtensions());
    await apply(this.#planBackup());
    // Last, because a change of the settings may remove a blocker of the upgrade.
    await apply(this.#planUpgrade());
    return hasChanged;
  }

  /** Waits until the cluster is writable, and the named members are in service. */
  async #waitUntilServing(names: readonly string[]): Promise<void> {
    if (await this.#reasonToWait(names) === null) return;
    await followOperation(this.session, {
      name: "The start of the members",
      hint: "pgraft ctl status says what they wait for; then run this again",
      poll: async () => {
        const reason = await this.#reasonToWait(names);
        return reason === null ? { state: "done", result: null } : { state: "running", text: reason };
      },
    });
  }

  async #reasonToWait(names: readonly string[]): Promise<string | null> {
    let cluster: ClusterJson;
    try {
      cluster = await this.session.client.cluster();
    } catch (error) {
      const isRefused = error instanceof ApiFailure && error.problem.status < 500;
      if (isRefused || this.session.signal.aborted) throw error;
      return `Waiting for a node that answers. ${messageOf(error)}`;
    }

    const { service, members } = cluster;
    if (!service?.writable) return `Waiting for a primary: ${service?.text ?? "there is no database yet"}`;
    const serving = members.filter((member) => member.kind === "witness" || isMemberServing(member));
    const pending = names.filter((name) => !serving.some((member) => member.name === name));
    return pending.length > 0 ? `Waiting for ${pending.join(", ")}` : null;
  }

  async #planUsers(): Promise<Change[]> {
    const { client } = this.session;
    if (this.passwords.size === 0) return [];
    const { users } = await client.call("GET /v1/users");
    return Object.entries(this.manifest.users).map(([name, { superuser, createdb }]) => {
      const user = users.find((candidate) => candidate.name === name);
      // Reuse the salt, so that an unchanged password keeps its verifier. A new one would prevent session moves.
      const verifier = createScramVerifier(
        present(this.passwords.get(name), "a password"),
        user?.salt ? Uint8Array.fromBase64(user.salt) : undefined,
      );
      const body = { name, verifier, superuser, createdb, alter: user !== undefined };
      const differs = user?.superuser !== superuser || user.createdb !== createdb;
      const description = compact([name, superuser && "superuser", createdb && "createdb"]).join(", ");
      const line = `${user ? "~" : "+"} user ${description}`;
      return {
        lines: differs ? [line] : [],
        createsObject: user === undefined,
        run: () => client.call("POST /v1/users", { body }),
      };
    });
  }

  async #planDatabases(): Promise<Change[]> {
    const { client } = this.session;
    const desired = Object.entries(this.manifest.databases);
    if (desired.length === 0) return [];

    const { databases } = await client.call("GET /v1/databases");
    const changes: Change[] = [];
    for (const [name, { owner }] of desired) {
      const existing = databases.find((database) => database.name === name);
      if (existing?.owner === owner) continue;
      changes.push({
        lines: [`${existing ? "~" : "+"} database ${name}, owned by ${owner}`],
        createsObject: existing === undefined,
        run: () => client.call("POST /v1/databases", { body: { name, owner, alter: existing !== undefined } }),
      });
    }
    return changes;
  }

  async #planRemovals(): Promise<Change[]> {
    const { client } = this.session;
    const names = this.manifest.members;
    if (!names) return [];
    const { members } = await client.cluster();
    const successor = members.find(({ name, kind }) => names.includes(name) && kind === "data");
    const leaving = members.filter(({ name }) => !names.includes(name));
    if (leaving.length > 0 && !successor) {
      throw commandFailure("No member with PostgreSQL would remain: correct members in the file");
    }

    const changes: Change[] = [];
    if (successor && leaving.some(({ role }) => role === "primary")) {
      changes.push({
        lines: [`${successor.name} becomes the primary`],
        run: () => this.#movePrimary(successor.id, names),
      });
    }
    for (const { id, name } of leaving.toReversed()) {
      changes.push({
        lines: [`- member ${name}`],
        run: () => client.call("DELETE /v1/nodes/:id", { id, force: false }),
      });
    }
    return changes;
  }

  /** Switches over to `target`. Another standby takes over if it is slow (R32), which is fine if that one stays. */
  async #movePrimary(target: number, staying: readonly string[]): Promise<void> {
    const { client } = this.session;
    for (let tries = 1;; tries++) {
      try {
        await client.call("POST /v1/switchover", { body: { target } });
        return;
      } catch (error) {
        const { members, primary } = await client.cluster();
        if (members.some(({ id, name }) => id === primary?.id && staying.includes(name))) return;
        if (tries === SWITCHOVER.tries || !(error instanceof ApiFailure)) throw error;
        await pause(systemClock(), SWITCHOVER.retryMs, this.session.signal);
      }
    }
  }

  async #planSettings({ withRules }: { readonly withRules: boolean }): Promise<Change[]> {
    const { parameters, hba } = this.manifest;
    if (!parameters && !hba) return [];
    const assignments = settingsToSend(
      await fetchConfig(this.session, null),
      withRules ? this.manifest : { parameters },
    );
    return await this.#planConfigChange(configChangeBody(assignments), "ctl apply");
  }

  async #planTuning(): Promise<Change[]> {
    const response = await this.session.client.call("GET /v1/tuning");
    const changes = response.parameters.filter((parameter) =>
      parameter.value !== parameter.current && !parameter.by_operator
    );
    const parameters = Object.fromEntries(changes.map(({ name, value }) => [name, value]));
    return await this.#planConfigChange({ parameters }, tuningComment(changes));
  }

  async #planConfigChange(body: BodyFor<"POST /v1/config">, comment: string): Promise<Change[]> {
    const session = this.session;
    const { changes, version } = await session.client.call("POST /v1/config", { body: { ...body, dry_run: true } });
    const run = async (): Promise<void> => {
      const { members } = await session.client.call("POST /v1/config", {
        body: { ...body, author: currentAuthor(session), comment, expected_version: version },
      });
      const refusing = members.find((member) => member.version > version && member.fault !== null);
      if (refusing) throw commandFailure(`${session.nameOf(refusing.id)} refuses the settings: ${refusing.fault}`);
    };
    const lines = changes.filter(({ name }) => name !== APPLIED_NAMES).map(formatConfigChange);
    return changes.length === 0 ? [] : [{ lines, run }];
  }

  async #planRestart(): Promise<Change[]> {
    const session = this.session;
    const { members } = await fetchConfig(session, null);
    const names = new Set(members.flatMap((member) => [...member.pending_restart, ...member.pending_primary]));
    const job = { kind: "restart", pending: true, in_place: members.length === 1 } as const;
    if (names.size === 0) return [];
    return [{
      lines: [`The servers restart in turn for ${[...names].join(", ")}`],
      run: () => submitJob(session, job, { wait: true }, ({ text }) => session.note(text)),
    }];
  }

  async #planExtensions(): Promise<Change[]> {
    const session = this.session;
    const changes: Change[] = [];
    for (const [database, { extensions }] of Object.entries(this.manifest.databases)) {
      if (extensions.length === 0) continue;
      const current = await session.client.call("GET /v1/extensions", { database });
      for (const name of extensions) {
        if (current.extensions.some((extension) => extension.name === name && extension.installed !== null)) continue;
        changes.push({
          lines: [`+ extension ${name} in ${database}`],
          run: () => addExtension(session, { name, database, preload: false }, { yes: true, dryRun: false }),
        });
      }
    }
    return changes;
  }

  async #planUpgrade(): Promise<Change[]> {
    const session = this.session;
    const to = this.manifest.upgrade_to;
    if (to === undefined) return [];
    const { members, primary } = await session.client.cluster();
    const from = parseInt(members.find(({ id }) => id === primary?.id)?.postgresql_version ?? "", 10);
    if (from >= to) return [];

    const { upgrade } = await session.client.call("GET /v1/upgrade");
    if (upgrade?.stage === "rolled_back" && upgrade.to === to) {
      throw commandFailure(
        `The upgrade to ${to} was rolled back: stop asking for it here, or run pgraft ctl upgrade --to ${to}`,
      );
    }

    // An earlier run may have been interrupted.
    const isRunning = upgrade?.to === to && !upgrade.dry_run && RUNNING_UPGRADE_STAGES.includes(upgrade.stage);
    return [{
      lines: [`~ PostgreSQL ${from} becomes ${to}, for good`],
      run: async () => {
        if (!isRunning) await this.#waitUntilServing(members.map(({ name }) => name));
        const done = await (isRunning ? followUpgrade(session, upgrade.number) : runUpgrade(session, { to: `${to}` }));
        for (const line of upgradeSummaryLines(session, done)) await session.note(escapeLine(line));
      },
    }];
  }

  async #planBackup(): Promise<Change[]> {
    const { client } = this.session;
    const settings = this.manifest.backup;
    if (!settings) return [];
    const before = await client.call("GET /v1/backup-settings");
    const isSame = (key: string, value: string): boolean =>
      before.settings.some((setting) => setting.key === key && setting.value === value);
    if (Object.entries(settings).every(([key, value]) => isSame(key, value))) return [];

    const after = await client.call("PATCH /v1/backup-settings", { body: { settings }, dry_run: true });
    const lines = after.settings.filter(({ key, value }) => !isSame(key, value)).map(({ key, value }) =>
      `~ backup ${key} = ${value}`
    );
    return [{ lines, run: () => client.call("PATCH /v1/backup-settings", { body: { settings } }) }];
  }
}

/** Runs `ctl apply`. The manifest and all password files are validated before the first change. */
export async function applyFile(session: CtlSession, path: string, flags: ConfirmFlags): Promise<void> {
  const manifest = parseManifest(await readExactText(session.io, path));
  const passwords = new Map<string, string>();
  for (const [name, user] of Object.entries(manifest.users)) {
    const password = (await readExactText(session.io, user.password_file)).replace(/\r?\n$/, "");
    requireUsablePassword(password, name);
    passwords.set(name, password);
  }

  const reconciler = new Reconciler(session, manifest, passwords);
  if (flags.dryRun || !flags.yes) {
    const rest =
      "Users get the passwords of their files, missing extensions are added, and servers restart if they must.";
    if (!await session.mayProceed(flags, [...await reconciler.preview(), rest])) return;
  }

  const changed = await reconciler.run();
  await session.printSuccess({ changed }, "The cluster is as the file says");
}
