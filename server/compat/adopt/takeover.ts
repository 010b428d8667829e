import { endOf, formatHostPort, formatLsn, isUnspecified, messageOf, parseHostPort } from "../../../base/mod.ts";
import type { ShutdownCheckpoint } from "../../../pg/instance/mod.ts";
import { INIT_FILES } from "../../members/init.ts";
import { generateClusterSecret } from "../../members/secret.ts";
import type { SettingTexts } from "../../platform/config/report.ts";
import { type Imported, isPatroniTrue, mergeImported } from "../import.ts";
import type { MemberSurvey, PatroniService, TakeoverMember, TakeoverPlan } from "./machine.ts";
import { fromAllMembers, type RunMemberStep } from "./steps.ts";
import { besideConfig } from "./survey.ts";

const RAFT_PORT = 7400;
const FLAG_TAGS = ["nofailover", "noloadbalance", "nosync", "clonefrom"];
/** Patroni's default priority is 1, and pgraft's 100. */
const PRIORITY_OFFSET = 99;
const MAX_PRIORITY = 1000;
const IS_BACK = "Patroni runs the cluster as before";

/** An attempt that has changed nothing yet. */
interface TakeoverDraft {
  readonly plan: TakeoverPlan;
  /** The primary is first. */
  readonly nodes: readonly {
    readonly member: TakeoverMember;
    readonly patroni: PatroniService;
    readonly config: Imported;
  }[];
  /** What will be different afterwards. */
  readonly notes: readonly string[];
}

type Found = MemberSurvey & TakeoverMember & { readonly id: number };

/** These differ between members, or the safety of the steps depends on them. */
const OWN_SETTINGS =
  /^(node\.(id|name)|cluster\.(members|join|adopt|\w+_file)|raft\.(auto_tls|tls_(?!names)\w+)|\w+\.advertise|postgresql\.(managed|data_dir|os_user|superuser))$/;

function hasOwnHba(given: SettingTexts): boolean {
  return Object.keys(given).some((name) => name.startsWith("postgresql.hba."));
}

/** The standbys must reach PostgreSQL where they do now, and a mistake would show only in the last step. */
function listenProblems({ node, host }: Found, given: SettingTexts): string[] {
  const [now, then] = [node.settings, { ...node.settings, ...given }].map((one) =>
    parseHostPort(one["postgresql.listen"] ?? "")
  );
  if (!now || !then) return [];
  const everywhere = host.includes(":") ? "::" : "0.0.0.0";
  const isKept = then.host === now.host && !isUnspecified(now.host);
  if (then.port === now.port && (isKept || then.host === everywhere)) return [];
  const listen = formatHostPort({ ...now, host: everywhere });
  return [`PostgreSQL would not listen where the members reach it: give --postgresql-listen ${listen}`];
}

function problemsOf(one: Found, primary: Found, given: SettingTexts): string[] {
  const [own, wanted] = [one.parameters.settings, primary.parameters.settings];
  const differing = Object.keys({ ...own, ...wanted }).filter((name) => own[name] !== wanted[name] && !(name in given));
  const isSameCluster = one.systemId === primary.systemId && one.members.length === primary.members.length;
  return [
    ...one.problems,
    ...listenProblems(one, given),
    ...isSameCluster ? [] : [`It has another database or other members than ${primary.name}: see patronictl list`],
    ...differing.map((name) =>
      `${name} differs from the primary's, and all members get one value: give --set ${name}=VALUE`
    ),
    ...(one === primary && !hasOwnHba(given) ? one.hba.notes : []).map((note) =>
      `${note}: change it, or give all rules as --set postgresql.hba.NAME=RULE`
    ),
  ].map((problem) => `${one.name}: ${problem}`);
}

/** Returns the arguments of `pgraft ctl nodes tags`, or null for a tag that has no equivalent. */
function translateTag(tag: string, value: string, all: readonly Found[]): string[] | null {
  if (FLAG_TAGS.includes(tag)) return isPatroniTrue(value) ? [`${tag}=true`] : [];
  if (tag === "replicatefrom") return all.filter(({ name }) => name === value).map(({ id }) => `cascade_from=${id}`);
  if (tag !== "failover_priority" || !/^-?\d+$/.test(value)) return null;
  const priority = Math.min(Number(value) + PRIORITY_OFFSET, MAX_PRIORITY);
  return [Number(value) > 0 ? `failover_priority=${priority}` : "nofailover=true"];
}

function configOf(one: Found, primary: Found, all: readonly Found[], given: SettingTexts): Imported {
  const port = parseHostPort(given["raft.listen"] ?? "")?.port ?? RAFT_PORT;
  const isSameHba = hasOwnHba(given) || JSON.stringify(one.hba) === JSON.stringify(primary.hba);
  return mergeImported(one.node, one.parameters, ...hasOwnHba(given) ? [] : [primary.hba], {
    settings: {
      "node.id": String(one.id),
      "cluster.members": all.map(({ id, host }) => `${id}@${formatHostPort({ host, port })}`).join(", "),
      "cluster.adopt": "true",
      "cluster.secret_file": besideConfig(INIT_FILES.secret),
      "raft.listen": formatHostPort({ host: one.host.includes(":") ? "::" : "0.0.0.0", port }),
      "raft.auto_tls": "true",
      ...given,
    },
    notes: [
      ...isSameHba ? [] : [`the pg_hba rules of ${one.name}: all members get the primary's`],
      ...Object.entries(one.tags).filter(([tag, value]) => translateTag(tag, value, all) === null).map(([tag]) =>
        `tags.${tag}: pgraft has no equal`
      ),
      ...all.length === 2 ? ["the third vote: two nodes cannot fail over until you add a witness"] : [],
    ],
  });
}

function draftOf(all: readonly Found[], given: SettingTexts): TakeoverDraft {
  const [primary, second] = all.filter(({ isPrimary }) => isPrimary);
  if (!primary || second) throw new Error("The cluster must have exactly one primary: see patronictl list");
  const problems = all.flatMap((one) => problemsOf(one, primary, given));
  if (problems.length > 0) throw new Error(problems.join("\n"));
  const memberOf = ({ name, host }: Found): TakeoverMember => ({ name, host });
  const standbys = all.filter((one) => one !== primary);
  const nodes = [primary, ...standbys].map((one) => ({
    member: memberOf(one),
    patroni: one.patroni,
    config: configOf(one, primary, all, given),
  }));
  const tags = all.flatMap(({ id, tags }) => {
    const words = new Set(Object.entries(tags).flatMap(([tag, value]) => translateTag(tag, value, all) ?? []));
    return words.size === 0 ? [] : [[String(id), ...words]];
  });
  return {
    plan: { id: crypto.randomUUID(), primary: memberOf(primary), standbys: standbys.map(memberOf), tags },
    nodes,
    notes: [...new Set(nodes.flatMap(({ config }) => config.notes))],
  };
}

/**
 * Asks every member, and checks all that can be checked while Patroni runs. Changes nothing. With a null `service`, it
 * finds Patroni's unit.
 *
 * @throws {Error} With a line for each obstacle.
 */
export async function planTakeover(
  ask: RunMemberStep,
  service: string | null,
  given: SettingTexts,
): Promise<TakeoverDraft> {
  const clash = Object.keys(given).find((name) => OWN_SETTINGS.test(name));
  if (clash) throw new Error(`pgraft adopt sets ${clash} itself: leave that flag out`);
  const local = await ask(null, "survey", { service });
  const all = await fromAllMembers(local.members.map(async (member, at) => {
    const survey = await ask(member, "survey", { service });
    if (survey.name === member.name) return { ...survey, ...member, id: at + 1 };
    throw new Error(
      `${member.name}: ${member.host} leads to ${survey.name}, and each member needs a machine of its own`,
    );
  }));
  const draft = draftOf(all, given);
  const { nodes, plan: { id } } = draft;
  await fromAllMembers(nodes.map(({ member, config: { settings } }) => ask(member, "check", { settings })));
  await fromAllMembers(nodes.map(({ member, config: { settings } }) => ask(member, "meet", { id, settings })));
  return draft;
}

function formatDraft({ nodes, notes }: TakeoverDraft): string {
  return [
    "Members:",
    ...nodes.map(({ member: { name, host }, config: { settings } }, at) =>
      `  node ${settings["node.id"]}: ${name} (${host}), ${at === 0 ? "primary" : "standby"}, ` +
      `keeps ${settings["postgresql.data_dir"]}`
    ),
    "Not carried over:",
    ...notes.map((note) => `  ${note}`),
  ].join("\n");
}

function withAdvice(cause: unknown, advice: string): Error {
  return new Error(`${messageOf(cause)}\n${advice}`, { cause });
}

/** Coordinates `pgraft adopt` from this member. An error's lines say what failed, the current state, and what to do. */
export class Takeover {
  readonly #ask: RunMemberStep;
  /** Shows progress. It must not fail, even when the terminal is gone. */
  readonly #say: (line: string) => Promise<void>;
  /** An abort rolls back to Patroni after the running step, unless the last one has begun. */
  readonly #signal: AbortSignal;

  constructor(ask: RunMemberStep, say: (line: string) => Promise<void>, signal: AbortSignal) {
    this.#ask = ask;
    this.#say = say;
    this.#signal = signal;
  }

  /** Checks all members and describes the plan. Nothing changes before `run`. */
  async plan(service: string | null, given: SettingTexts): Promise<{ readonly text: string; run(): Promise<void> }> {
    const draft = await planTakeover(this.#ask, service, given);
    return { text: formatDraft(draft), run: () => this.run(draft) };
  }

  /**
   * Takes the cluster over, or rolls back to Patroni if anything fails before the last step.
   *
   * @throws {Error} With lines that say what failed, the current state, and what to do.
   */
  async run(draft: TakeoverDraft): Promise<void> {
    const { plan } = draft;
    await this.#writeFiles(draft).catch(async (error) => {
      const left = await this.#removeFiles(plan).then(
        () => "",
        () => `. Remove its files with pgraft adopt --undo on ${plan.primary.name}`,
      );
      throw withAdvice(error, `This attempt has not touched Patroni${left}`);
    });
    const end = await this.#stopEverything(plan).catch(async (error) => {
      throw withAdvice(error, await this.#goBack(plan).then(() => IS_BACK, messageOf));
    });
    const decided = await this.#ask(plan.primary, "decide", { id: plan.id, wanted: end }).catch((error) => {
      throw withAdvice(
        error,
        "PostgreSQL is down on all members. Run pgraft adopt --undo: it goes back, or tells you to finish",
      );
    });
    if (decided === "back") throw new Error("Somebody has run pgraft adopt --undo meanwhile: see patronictl list");
    await this.#goForward(plan, end);
  }

  /** Rolls back to Patroni after an attempt was interrupted before its last step. */
  async undo(): Promise<void> {
    const plan = await this.#recallPlan();
    if (await this.#ask(plan.primary, "decide", { id: plan.id, wanted: "back" }) !== "back") {
      throw new Error("The last step has begun, so there is no way back: if it was cut off, run pgraft adopt --finish");
    }
    await this.#goBack(plan);
  }

  /** Completes a last step that was interrupted. */
  async finish(): Promise<void> {
    const plan = await this.#recallPlan();
    const decided = await this.#ask(plan.primary, "decide", { id: plan.id, wanted: null });
    if (decided === null || decided === "back") {
      throw new Error("The attempt has not reached its last step: run pgraft adopt --undo, and start again");
    }
    await this.#goForward(plan, decided);
  }

  async #recallPlan(): Promise<TakeoverPlan> {
    const record = await this.#ask(null, "recall", null);
    if (record !== null) return record.plan;
    throw new Error("No attempt has left anything on this machine: if one was cut off, run this on the primary");
  }

  async #writeFiles({ plan, nodes }: TakeoverDraft): Promise<void> {
    await this.#say("Writing /etc/pgraft on each member");
    const secret = generateClusterSecret();
    // The primary comes first, so that only one of two concurrent operators proceeds.
    for (const { member, patroni, config } of nodes) {
      await this.#ask(member, "prepare", { record: { plan, name: member.name, patroni }, config, secret });
    }
  }

  async #removeFiles({ id, primary, standbys }: TakeoverPlan): Promise<void> {
    await fromAllMembers(standbys.map((one) => this.#ask(one, "forget", { id })));
    await this.#ask(primary, "forget", { id });
  }

  /** Every step up to the last. None changes a file of PostgreSQL, beyond shutting it down. */
  async #stopEverything(plan: TakeoverPlan): Promise<ShutdownCheckpoint> {
    const { id, primary, standbys } = plan;
    const all = [primary, ...standbys];
    const begin = async (line: string): Promise<void> => {
      this.#signal.throwIfAborted();
      await this.#say(line);
    };
    await begin("Pausing Patroni: nothing fails over from here on");
    await this.#ask(primary, "pause", { id });
    await fromAllMembers(all.map((one) => this.#ask(one, "confirmPause", { id })));
    await begin("Stopping and disabling Patroni on each member");
    await fromAllMembers(standbys.map((one) => this.#ask(one, "stopPatroni", { id })));
    // Load balancers drop the primary when its checks stop.
    await this.#ask(primary, "stopPatroni", { id });
    await begin(`Shutting down PostgreSQL on ${primary.name}: clients cannot write`);
    const end = await this.#ask(primary, "stopPrimary", { id });
    await begin(`Shutting down the standbys at the primary's last record, ${formatLsn(end.checkpointLsn)}`);
    await fromAllMembers(standbys.map((one) => this.#ask(one, "stopStandby", { id, end })));
    this.#signal.throwIfAborted();
    return end;
  }

  /** An unreachable standby does not keep the others down. The records stay until it has rolled back too. */
  async #goBack(plan: TakeoverPlan): Promise<void> {
    const { id, primary, standbys } = plan;
    await this.#say("Going back to Patroni");
    const restored = standbys.map((one) => this.#ask(one, "restore", { id }));
    const resume = async (): Promise<void> => {
      await this.#ask(primary, "restore", { id });
      await Promise.all(restored.map(endOf));
      await this.#ask(primary, "resume", { id });
      await this.#say("Patroni has a leader and is not paused");
    };
    try {
      await fromAllMembers([resume(), ...restored]);
      await this.#removeFiles(plan);
    } catch (error) {
      throw withAdvice(
        error,
        `The way back is not complete. See patronictl list, mend this, and run pgraft adopt --undo on ${primary.name}`,
      );
    }
  }

  async #goForward({ id, primary, standbys }: TakeoverPlan, end: ShutdownCheckpoint): Promise<void> {
    await this.#say("Starting pgraft on each member: this is the last step, with no way back");
    try {
      // The cluster is bootstrapped only when all nodes run (R34), so no standby can come too late for epoch 1.
      await fromAllMembers([
        this.#ask(primary, "start", { id }),
        ...standbys.map(async (one) => {
          await this.#ask(one, "keepStandby", { id, end });
          await this.#ask(one, "start", { id });
        }),
      ]);
      await this.#ask(primary, "awaitOpen", { id });
      await this.#say("The primary has passed its first barrier: clients can write");
      await fromAllMembers([primary, ...standbys].map((one) => this.#ask(one, "tidy", { id })));
    } catch (error) {
      throw withAdvice(error, "Do not start Patroni. Mend this, and run pgraft adopt --finish");
    }
  }
}
