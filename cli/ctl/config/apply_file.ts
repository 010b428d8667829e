import { load } from "js-yaml";
import * as v from "valibot";
import { messageOf, pause, present, systemClock } from "../../../base/mod.ts";
import { createScramVerifier } from "../../../pg/protocol/mod.ts";
import type { BodyFor } from "../../../server/api/mod.ts";
import { tuningComment } from "../../../server/ha/postgres/tuning.ts";
import type { ClusterJson, ConfigJson } from "../../../server/ha/schemas.ts";
import { HBA_ORDER, HBA_PREFIX } from "../../../server/platform/config/setting_names.ts";
import { alwaysHasValue, protectsBackups } from "../../../server/platform/config/shared_settings.ts";
import { commandFailure, usageFailure } from "../../framework/failure.ts";
import { readExactText } from "../../framework/input.ts";
import { compact, escapeLine } from "../../framework/text.ts";
import { ApiFailure } from "../client.ts";
import { isMemberServing } from "../cluster/member_tasks.ts";
import { submitJob } from "../cluster/schedule.ts";
import { followUpgrade, runUpgrade, summaryLines, UPGRADE_UNDER_WAY } from "../cluster/upgrade.ts";
import { requireUsablePassword } from "../data/access.ts";
import { addExtension } from "../data/extension.ts";
import type { ConfirmFlags, CtlSession } from "../session.ts";
import { followWork } from "../status.ts";
import { configChangeBody, currentAuthor, fetchConfig, formatConfigChange, settingsAt } from "./changes.ts";

const SWITCHOVER = { tries: 4, retryMs: 3000 };
/**
 * A custom parameter that lists the parameters of the last file. So one that leaves the file is reset, and the list is
 * rolled back and restored together with them.
 */
const APPLIED_NAMES = "pgraft_apply.parameters";

const TEXTS = v.record(
  v.string(),
  v.pipe(v.union([v.string(), v.number(), v.boolean()]), v.transform(String)),
);
const FLAG = v.optional(v.boolean(), false);
const NAMES = v.pipe(v.array(v.string()), v.nonEmpty("the list is empty"));

/** What a file leaves out stays as it is. */
const FILE_SCHEMA = v.strictObject({
  users: v.optional(
    v.record(v.string(), v.strictObject({ password_file: v.string(), superuser: FLAG, createdb: FLAG })),
    {},
  ),
  databases: v.optional(
    v.record(v.string(), v.strictObject({ owner: v.string(), extensions: v.optional(v.array(v.string()), []) })),
    {},
  ),
  members: v.optional(NAMES),
  parameters: v.optional(TEXTS),
  hba: v.optional(NAMES),
  tune: FLAG,
  backup: v.optional(TEXTS),
  upgrade_to: v.optional(v.pipe(v.number(), v.integer(), v.minValue(10), v.maxValue(99))),
});
type Wanted = v.InferOutput<typeof FILE_SCHEMA>;

/** One thing to do. Without lines it is not worth a word. */
interface Change {
  readonly lines: readonly string[];
  run(): Promise<unknown>;
}

export function parseWanted(text: string): Wanted {
  let data: unknown;
  try {
    data = load(text);
  } catch (error) {
    throw usageFailure(`The file is not YAML: ${messageOf(error).split("\n")[0]}`);
  }
  const result = v.safeParse(FILE_SCHEMA, data);
  if (result.success) return result.output;
  throw usageFailure(
    "The file is wrong, and nothing was changed:",
    ...result.issues.map((issue) =>
      `${v.getDotPath(issue) ?? "the file"}: ${issue.expected === "never" ? "there is no such key" : issue.message}`
    ),
  );
}

/** The assignments that bring a configuration to the file's parameters and rules. */
export function settingsToSend(
  config: Pick<ConfigJson, "cluster" | "parameters" | "hba">,
  { parameters, hba }: Pick<Wanted, "parameters" | "hba">,
): [string, string | null][] {
  const current = new Map(settingsAt(config));
  const wanted = new Map<string, string | null>();
  if (parameters) {
    const former = current.get(APPLIED_NAMES)?.split(" ").filter((name) =>
      !alwaysHasValue(name) && !protectsBackups(name)
    );
    for (const name of former ?? []) wanted.set(name, null);
    const given = Object.entries(parameters).map(([name, value]) => [name.toLowerCase(), value] as const);
    for (const [name, value] of given) wanted.set(name, value);
    wanted.set(APPLIED_NAMES, given.map(([name]) => name).toSorted().join(" ") || null);
  }
  if (hba) {
    for (const { name } of config.hba) wanted.set(HBA_PREFIX + name, null);
    const names = hba.map((_, at) => `applied_${at + 1}`);
    for (const [at, rule] of hba.entries()) wanted.set(HBA_PREFIX + names[at], rule);
    wanted.set(HBA_ORDER, names.join(","));
  }
  return [...wanted].filter(([name, value]) => value !== null || current.has(name));
}

/** Each step looks at the cluster as the steps before have left it. */
class Applying {
  constructor(
    private readonly session: CtlSession,
    private readonly wanted: Wanted,
    private readonly passwords: ReadonlyMap<string, string>,
  ) {}

  /** Lists what differs now, as far as that can be known before the first change. */
  async preview(): Promise<string[]> {
    const { members, hba } = this.wanted;
    const catalog = [...await this.#users(), ...await this.#databases()].flatMap(({ lines }) => lines);
    // The cluster refuses rules that name a user or database which does not exist yet.
    const checksRules = !catalog.some((line) => line.startsWith("+"));
    const rest = [
      await this.#removals(),
      await this.#settings(checksRules),
      await this.#backup(),
      await this.#upgrade(),
    ];
    const known = (await this.session.client.cluster()).members.map(({ name }) => name);
    return [
      ...catalog,
      ...members?.filter((name) => !known.includes(name)).map((name) => `${name} is no member, and is waited for`) ??
        [],
      ...rest.flat().flatMap(({ lines }) => lines),
      ...checksRules ? [] : hba?.map((rule) => `= rule ${rule}`) ?? [],
    ];
  }

  /** Returns whether anything has changed. */
  async run(): Promise<boolean> {
    const { parameters, tune } = this.wanted;
    let hasChanged = false;
    const carryOut = async (changes: Promise<readonly Change[]>): Promise<void> => {
      for (const { lines, run } of await changes) {
        for (const line of lines) await this.session.note(escapeLine(line));
        await run();
        hasChanged ||= lines.length > 0;
      }
    };
    // Applications need not wait for the last member.
    await this.#untilServing([]);
    await carryOut(this.#users());
    await carryOut(this.#databases());
    await this.#untilServing(this.wanted.members ?? []);
    await carryOut(this.#removals());
    await carryOut(this.#settings(true));
    if (tune) await carryOut(this.#tuning());
    if (parameters || tune) await carryOut(this.#restart());
    await carryOut(this.#extensions());
    await carryOut(this.#backup());
    // Last, because a change of the settings may be what removes an obstacle.
    await carryOut(this.#upgrade());
    return hasChanged;
  }

  async #untilServing(names: readonly string[]): Promise<void> {
    const session = this.session;
    const whyNot = ({ service, members }: ClusterJson): string | null => {
      if (!service?.writable) return `Waiting for a primary: ${service?.text ?? "there is no database yet"}`;
      const late = names.filter((name) =>
        !members.some((one) => one.name === name && (one.kind === "witness" || isMemberServing(one)))
      );
      return late.length > 0 ? `Waiting for ${late.join(", ")}` : null;
    };
    const look = (): Promise<string | null> =>
      session.client.cluster().then(whyNot, (error) => {
        if (error instanceof ApiFailure && error.problem.status < 500 || session.signal.aborted) throw error;
        return `Waiting for a node that answers. ${messageOf(error)}`;
      });
    if (await look() === null) return;
    await followWork(session, {
      name: "The start of the members",
      hint: "pgraft ctl status says what they wait for; then run this again",
      look: async () => {
        const why = await look();
        return { text: why ?? "", result: why === null || null };
      },
    });
  }

  async #users(): Promise<Change[]> {
    const { client } = this.session;
    if (this.passwords.size === 0) return [];
    const { users } = await client.call("GET /v1/users");
    return Object.entries(this.wanted.users).map(([name, { superuser, createdb }]) => {
      const user = users.find((one) => one.name === name);
      // With its salt, the same password gives the same verifier. Sessions could not move with another.
      const verifier = createScramVerifier(
        present(this.passwords.get(name), "a password"),
        user?.salt ? Uint8Array.fromBase64(user.salt) : undefined,
      );
      const body = { name, verifier, superuser, createdb, alter: user !== undefined };
      const differs = user?.superuser !== superuser || user.createdb !== createdb;
      return {
        lines: differs
          ? [`${user ? "~" : "+"} user ${name}${superuser ? ", superuser" : ""}${createdb ? ", createdb" : ""}`]
          : [],
        run: () => client.call("POST /v1/users", { body }),
      };
    });
  }

  async #databases(): Promise<Change[]> {
    const { client } = this.session;
    const wanted = Object.entries(this.wanted.databases);
    if (wanted.length === 0) return [];
    const { databases } = await client.call("GET /v1/databases");
    return wanted.flatMap(([name, { owner }]) => {
      const found = databases.find((one) => one.name === name);
      return found?.owner === owner ? [] : {
        lines: [`${found ? "~" : "+"} database ${name}, owned by ${owner}`],
        run: () => client.call("POST /v1/databases", { body: { name, owner, alter: found !== undefined } }),
      };
    });
  }

  async #removals(): Promise<Change[]> {
    const { client } = this.session;
    const names = this.wanted.members;
    if (!names) return [];
    const { members } = await client.cluster();
    const successor = members.find(({ name, kind }) => names.includes(name) && kind === "data");
    const leaving = members.filter(({ name }) => !names.includes(name));
    if (leaving.length > 0 && !successor) {
      throw commandFailure("No member with PostgreSQL would remain: correct members in the file");
    }
    const switchover = successor && leaving.some(({ role }) => role === "primary") && {
      lines: [`${successor.name} becomes the primary`],
      run: () => this.#movePrimary(successor.id, names),
    };
    return compact([
      switchover,
      ...leaving.toReversed().map(({ id, name }) => ({
        lines: [`- member ${name}`],
        run: () => client.call("DELETE /v1/nodes/:id", { id, force: false }),
      })),
    ]);
  }

  /** Another standby takes over if the target is slow (R32). That will do if it stays a member. */
  async #movePrimary(target: number, staying: readonly string[]): Promise<void> {
    const { client } = this.session;
    for (let tries = 1;; tries++) {
      try {
        return void await client.call("POST /v1/switchover", { body: { target } });
      } catch (error) {
        const { members, primary } = await client.cluster();
        if (members.some(({ id, name }) => id === primary?.id && staying.includes(name))) return;
        if (tries === SWITCHOVER.tries || !(error instanceof ApiFailure)) throw error;
        await pause(systemClock(), SWITCHOVER.retryMs, this.session.signal);
      }
    }
  }

  async #settings(withRules: boolean): Promise<Change[]> {
    const { parameters, hba } = this.wanted;
    if (!parameters && !hba) return [];
    const given = settingsToSend(await fetchConfig(this.session, null), withRules ? this.wanted : { parameters });
    return await this.#configure(configChangeBody(given), "ctl apply");
  }

  async #tuning(): Promise<Change[]> {
    const answer = await this.session.client.call("GET /v1/tuning");
    const changes = answer.parameters.filter((one) => one.value !== one.current && !one.by_operator);
    const parameters = Object.fromEntries(changes.map(({ name, value }) => [name, value]));
    return await this.#configure({ parameters }, tuningComment(changes));
  }

  async #configure(body: BodyFor<"POST /v1/config">, comment: string): Promise<Change[]> {
    const session = this.session;
    const { changes, version } = await session.client.call("POST /v1/config", { body: { ...body, dry_run: true } });
    const run = async (): Promise<void> => {
      const { members } = await session.client.call("POST /v1/config", {
        body: { ...body, author: currentAuthor(session), comment, expected_version: version },
      });
      const refusing = members.find((one) => one.version > version && one.fault !== null);
      if (refusing) throw commandFailure(`${session.nameOf(refusing.id)} refuses the settings: ${refusing.fault}`);
    };
    const lines = changes.filter(({ name }) => name !== APPLIED_NAMES).map(formatConfigChange);
    return changes.length === 0 ? [] : [{ lines, run }];
  }

  async #restart(): Promise<Change[]> {
    const session = this.session;
    const { members } = await fetchConfig(session, null);
    const names = new Set(members.flatMap((one) => [...one.pending_restart, ...one.pending_primary]));
    const job = { kind: "restart", pending: true, in_place: members.length === 1 } as const;
    return names.size === 0 ? [] : [{
      lines: [`The servers restart in turn for ${[...names].join(", ")}`],
      run: () => submitJob(session, job, true, ({ text }) => session.note(text)),
    }];
  }

  async #extensions(): Promise<Change[]> {
    const session = this.session;
    const changes: Change[] = [];
    for (const [database, { extensions }] of Object.entries(this.wanted.databases)) {
      if (extensions.length === 0) continue;
      const found = await session.client.call("GET /v1/extensions", { database });
      for (const name of extensions) {
        if (found.extensions.some((one) => one.name === name && one.installed !== null)) continue;
        changes.push({
          lines: [`+ extension ${name} in ${database}`],
          run: () => addExtension(session, { name, database, preload: false }, { yes: true, dryRun: false }),
        });
      }
    }
    return changes;
  }

  async #upgrade(): Promise<Change[]> {
    const session = this.session;
    const to = this.wanted.upgrade_to;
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
    const isBegun = upgrade?.to === to && !upgrade.dry_run && UPGRADE_UNDER_WAY.includes(upgrade.stage);
    return [{
      lines: [`~ PostgreSQL ${from} becomes ${to}, for good`],
      run: async () => {
        if (!isBegun) await this.#untilServing(members.map(({ name }) => name));
        const done = await (isBegun ? followUpgrade(session, upgrade.number) : runUpgrade(session, { to: `${to}` }));
        for (const line of summaryLines(session, done)) await session.note(escapeLine(line));
      },
    }];
  }

  async #backup(): Promise<Change[]> {
    const { client } = this.session;
    const settings = this.wanted.backup;
    if (!settings) return [];
    const before = await client.call("GET /v1/backup-settings");
    const isSame = (key: string, value: string): boolean =>
      before.settings.some((one) => one.key === key && one.value === value);
    if (Object.entries(settings).every(([key, value]) => isSame(key, value))) return [];
    const after = await client.call("PATCH /v1/backup-settings", { body: { settings }, dry_run: true });
    const lines = after.settings.filter(({ key, value }) => !isSame(key, value)).map(({ key, value }) =>
      `~ backup ${key} = ${value}`
    );
    return [{ lines, run: () => client.call("PATCH /v1/backup-settings", { body: { settings } }) }];
  }
}

export async function applyFile(session: CtlSession, path: string, flags: ConfirmFlags): Promise<void> {
  const wanted = parseWanted(await readExactText(session.io, path));
  const passwords = new Map<string, string>();
  for (const [name, user] of Object.entries(wanted.users)) {
    const password = (await readExactText(session.io, user.password_file)).replace(/\r?\n$/, "");
    requireUsablePassword(password, name);
    passwords.set(name, password);
  }
  const applying = new Applying(session, wanted, passwords);
  if (flags.dryRun || !flags.yes) {
    const rest =
      "Users get the passwords of their files, missing extensions are added, and servers restart if they must.";
    if (!await session.mayProceed(flags, [...await applying.preview(), rest])) return;
  }
  const changed = await applying.run();
  await session.printSuccess({ changed }, "The cluster is as the file says");
}
