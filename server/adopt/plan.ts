/** The dry run: surveys the source, derives each node's settings, and lists what differs and what is in the way. */
import { join } from "node:path";
import { formatHostPort, isLoopback, isUnspecified, messageOf, parseHostPort } from "../../base/mod.ts";
import { type Imported, isPatroniTrue, mergeImported } from "../compat/import.ts";
import { findUnroutableRules, type UnroutableRule } from "../ha/config/router_rules.ts";
import { listenersOf } from "../members/local/ports.ts";
import { configOfSettings } from "../members/init.ts";
import { INIT_FILES, listenHostFor, PORTS } from "../members/local/init_settings.ts";
import type { SettingTexts } from "../platform/config/report.ts";
import { NODE_SETTINGS } from "../platform/config/settings.ts";
import { carryParameters, carryRules, type Difference, hasOwnHba, listDifferences } from "./differences.ts";
import type { AdoptionMember, AdoptionPlan, MemberSurvey, Source } from "./messages.ts";
import { slotPrefix } from "./remote_server.ts";
import { fromAllMembers, type RunMemberStep } from "./transport.ts";

const FLAG_TAGS = ["nofailover", "noloadbalance", "nosync", "clonefrom"];
/** Patroni's default priority is 1, and pgraft's 100. */
const PRIORITY_OFFSET = 99;
const MAX_PRIORITY = 1000;

/** These differ between members, or the safety of the steps depends on them. */
const OWN_SETTINGS =
  /^(node\.id|cluster\.(members|join|adopt|\w+_file)|raft\.(auto_tls|tls_(?!names)\w+)|\w+\.advertise|postgresql\.managed)$/;
const OWN_BY_SOURCE: Readonly<Record<Source["kind"], RegExp>> = {
  patroni: /^(node\.name|postgresql\.(data_dir|os_user|superuser))$/,
  local: /^postgresql\.(os_user|bin_dir)$/,
  remote: /^node\.name$/,
};

/** What the operator asks for. */
export interface AdoptionRequest {
  /** A server elsewhere, by libpq's keywords, and the other machines that copy it; null for the source on this machine. */
  readonly from: { readonly connection: SettingTexts; readonly standbys: readonly string[] } | null;
  readonly patroniService: string | null;
  readonly password: string | null;
  /** The configuration directory. */
  readonly directory: string;
  readonly given: SettingTexts;
  /** The names of the differences that are no obstacles. */
  readonly accepted: readonly string[];
  /** This machine's address. Patroni knows it, so it is not always asked for. */
  address(): Promise<string>;
  /** The attempt whose copies exist, if the draft is made again for its cut-over. */
  readonly attempt?: string;
}

/** An attempt that has changed nothing yet. */
export interface AdoptionDraft {
  readonly plan: AdoptionPlan;
  /** The primary is first. */
  readonly nodes: readonly {
    readonly member: AdoptionMember;
    readonly user: string;
    readonly source: Source;
    readonly config: Imported;
  }[];
  readonly differences: readonly Difference[];
  /** The primary's. */
  readonly ports: readonly string[];
  readonly unroutable: readonly UnroutableRule[];
  readonly obstacles: readonly string[];
}

type Found = MemberSurvey & AdoptionMember & { readonly id: number };

/** The standbys must reach PostgreSQL where they do now, and a mistake would show only in the last step. */
function listenProblems({ node, host }: Found, given: SettingTexts): string[] {
  const [now, then] = [node.settings, { ...node.settings, ...given }].map((one) =>
    parseHostPort(one["postgresql.listen"] ?? "")
  );
  if (!now || !then) return [];
  const isKept = then.host === now.host && !isUnspecified(now.host);
  if (then.port === now.port && (isKept || then.host === listenHostFor(host))) return [];
  const listen = formatHostPort({ ...now, host: listenHostFor(host) });
  return [`PostgreSQL would not listen where the members reach it: give --postgresql-listen ${listen}`];
}

function patroniProblems(one: Found, primary: Found, given: SettingTexts): string[] {
  const [own = {}, wanted = {}] = [one, primary].map(({ server }) => carryParameters("patroni", server));
  const differing = Object.keys({ ...own, ...wanted }).filter((name) => own[name] !== wanted[name] && !(name in given));
  const isSameCluster = one.server.systemId === primary.server.systemId &&
    one.members.length === primary.members.length;
  return [
    ...listenProblems(one, given),
    ...isSameCluster ? [] : [`It has another database or other members than ${primary.name}: see patronictl list`],
    ...differing.map((name) =>
      `${name} differs from the primary's, and all members get one value: give --set ${name}=VALUE`
    ),
  ];
}

/** Each copy takes a slot and two connections, and the cut-over one more connection. */
function capacityProblems({ server: { running, slots, senders } }: Found, copies: number): string[] {
  const needs = { max_replication_slots: slots.length + copies, max_wal_senders: senders + 2 * copies };
  return Object.entries(needs).filter(([name, needed]) => Number(running[name]?.value) < needed).map(([name, needed]) =>
    `The source needs ${name} = ${needed} to be copied: raise it, and restart the source`
  );
}

/** Returns the arguments of `pgraft ctl nodes tags`, or null for a tag that has no equivalent. */
function translateTag(tag: string, value: string, all: readonly Found[]): string[] | null {
  if (FLAG_TAGS.includes(tag)) return isPatroniTrue(value) ? [`${tag}=true`] : [];
  if (tag === "replicatefrom") return all.filter(({ name }) => name === value).map(({ id }) => `cascade_from=${id}`);
  if (tag !== "failover_priority" || !/^-?\d+$/.test(value)) return null;
  const priority = Math.min(Number(value) + PRIORITY_OFFSET, MAX_PRIORITY);
  return [Number(value) > 0 ? `failover_priority=${priority}` : "nofailover=true"];
}

/** A single server has no file that names its addresses, so its node gets the ones that `pgraft init` writes. */
function addressesOf({ source, host, server: { running } }: Found): SettingTexts {
  if (source.kind === "patroni") return {};
  const isOnlyThere = source.kind === "local" && running["listen_addresses"]?.value === host;
  const port = Number(running["port"]?.value);
  return {
    "postgresql.listen": formatHostPort({ host: isOnlyThere ? host : listenHostFor(host), port }),
    "api.listen": formatHostPort({ host: listenHostFor(host), port: PORTS.api }),
    "api.auto_tls": "true",
    // The sockets of nodes on one machine would collide.
    ...source.kind === "remote" && isLoopback(host) && { "postgresql.public_socket": "false" },
  };
}

function configOf(one: Found, primary: Found, all: readonly Found[], { given, directory }: AdoptionRequest): Imported {
  const port = parseHostPort(given["raft.listen"] ?? "")?.port ?? PORTS.raft;
  const nodeDir = given["node.data_dir"] ?? NODE_SETTINGS.dataDir.default ?? "";
  const { kind } = one.source;
  return mergeImported(one.node, {
    settings: {
      ...addressesOf(one),
      ...carryParameters(kind, one.server),
      ...carryRules(primary.server, given).settings,
      "node.id": String(one.id),
      "cluster.members": all.map(({ id, host }) => `${id}@${formatHostPort({ host, port })}`).join(", "),
      "cluster.adopt": "true",
      "cluster.secret_file": join(directory, INIT_FILES.secret),
      ...all.length === 1 && { "cluster.bootstrap_file": join(nodeDir, "may_bootstrap") },
      "raft.listen": formatHostPort({ host: listenHostFor(one.host), port }),
      "raft.auto_tls": "true",
      "postgresql.superuser": one.server.superuser,
      "postgresql.os_user": one.user,
      ...given,
      ...kind === "local" && one.node.settings,
    },
    notes: [
      ...Object.entries(one.tags).filter(([tag, value]) => translateTag(tag, value, all) === null).map(([tag]) =>
        `tags.${tag}: pgraft has no equal`
      ),
      ...one.server.parameters["archive_command"]
        ? ["the environment of archive_command: HOME is /, and the command must set its own variables"]
        : [],
      ...all.length === 2 ? ["the third vote: two nodes cannot fail over until you add a witness"] : [],
    ],
  });
}

/** Finds the members, each with what it knows of the source. */
async function surveyMembers(ask: RunMemberStep, request: AdoptionRequest, id: string): Promise<Found[]> {
  const { from, given, password, patroniService: service, attempt = null } = request;
  if (from !== null) {
    const hosts = [await request.address(), ...from.standbys];
    if (new Set(hosts).size < hosts.length) {
      throw new Error("A machine is named twice: --standbys names only the others");
    }
    const survey = await ask(null, "survey", { kind: "remote", connection: from.connection, given, password, attempt });
    return hosts.map((host, at) => {
      const source = { ...survey.source, slot: `${slotPrefix(id)}${at + 1}` };
      return { ...survey, source, name: `node${at + 1}`, host, id: at + 1 };
    });
  }
  const local = await ask(null, "survey", { kind: "here", service, given, password });
  if (local.source.kind === "local") return [{ ...local, host: await request.address(), id: 1 }];
  return await fromAllMembers(local.members.map(async (member, at) => {
    const survey = await ask(member, "survey", { kind: "here", service, given, password: null });
    if (survey.name === member.name && survey.source.kind === "patroni") return { ...survey, ...member, id: at + 1 };
    throw new Error(
      `${member.name}: ${member.host} leads to ${survey.name}, and each member needs a machine of its own, with Patroni`,
    );
  }));
}

/** The differences that come from the kind of source. */
function sourceDifferences(primary: Found, all: readonly Found[], { given }: AdoptionRequest): Difference[] {
  const rulesOf = ({ server }: Found): string => Object.values(carryRules(server, given).settings).join(" | ");
  const others = all.filter((one) => !hasOwnHba(given) && rulesOf(one) !== rulesOf(primary));
  return others.map(({ name }) => ({
    name: `hba.${name}`,
    before: `the rules of ${name}`,
    after: `those of ${primary.name}`,
    risk: "other clients may log in there",
  }));
}

function sourceProblems(
  primary: Found,
  all: readonly Found[],
  { given, accepted, attempt }: AdoptionRequest,
): string[] {
  const { source: { kind }, server } = primary;
  const mayFill = kind === "remote" && server.running["max_slot_wal_keep_size"]?.value === "-1" &&
    !accepted.includes("max_slot_wal_keep_size");
  return [
    ...Object.keys(given).filter((name) => OWN_SETTINGS.test(name) || OWN_BY_SOURCE[kind].test(name))
      .map((name) => `pgraft adopt sets ${name} itself: leave that flag out`),
    ...(kind === "patroni" ? all : [primary]).flatMap((one) =>
      [...one.problems, ...one.server.problems, ...kind === "patroni" ? patroniProblems(one, primary, given) : []]
        .map((problem) => kind === "patroni" ? `${one.name}: ${problem}` : problem)
    ),
    ...carryRules(server, given).notes.map((note) =>
      `${note}: change it, or give all rules as --set postgresql.hba.NAME=RULE`
    ),
    ...kind === "remote" && attempt === undefined ? capacityProblems(primary, all.length) : [],
    ...mayFill
      ? [
        "If a copy stops, its slot fills the source's disk with WAL: set max_slot_wal_keep_size there, or give --accept max_slot_wal_keep_size",
      ]
      : [],
  ];
}

/**
 * Asks every member, and checks all that can be checked while the source runs. Changes nothing.
 *
 * @throws {Error} If the source can't be surveyed. Everything else is an obstacle of the draft.
 */
export async function draftAdoption(ask: RunMemberStep, request: AdoptionRequest): Promise<AdoptionDraft> {
  const { given, accepted, password, attempt } = request;
  const id = attempt ?? crypto.randomUUID();
  const all = await surveyMembers(ask, request, id);
  const [primary, second] = all.filter((one) => one.source.kind === "patroni" ? one.server.isPrimary : one.id === 1);
  if (!primary || second) throw new Error("The cluster must have exactly one primary: see patronictl list");
  const standbys = all.filter((one) => one !== primary);
  const memberOf = ({ name, host }: Found): AdoptionMember => ({ name, host });
  const nodes = [primary, ...standbys].map((one) => ({
    ...one,
    member: memberOf(one),
    config: configOf(one, primary, all, request),
  }));
  const { server, source: { kind } } = primary;
  const config = await configOfSettings(configOf(primary, primary, all, request).settings);
  const reach = (member: AdoptionMember): AdoptionMember | null =>
    kind !== "patroni" && member.name === primary.name ? null : member;
  const machines = await fromAllMembers(nodes.map(async ({ member, source, server, config: { settings } }) => {
    const machine = await ask(reach(member), "check", {
      settings,
      source,
      server,
      password: kind === "remote" ? password : null,
      isPrepared: attempt !== undefined,
    });
    return { ...machine, problems: machine.problems.map((problem) => `${member.name}: ${problem}`) };
  }));
  const [machine = { addresses: [], hasPublicSocket: false }] = machines;
  const differences = [
    ...listDifferences({ source: kind, server, config, machine, given }),
    ...sourceDifferences(primary, all, request),
  ];
  const unaccepted = differences.filter(({ name, risk }) => risk !== null && !accepted.includes(name));
  const obstacles = [
    ...sourceProblems(primary, all, request),
    ...machines.flatMap(({ problems }) => problems),
    ...unaccepted.map(({ name, risk }) => `${name} changes: ${risk}. If that is right, give --accept ${name}`),
  ];
  if (standbys.length > 0 && machines.every(({ problems }) => problems.length === 0)) {
    const meetings = nodes.map(({ member, config: { settings } }) => ask(reach(member), "meet", { id, settings }));
    await fromAllMembers(meetings).catch((error) => obstacles.push(...messageOf(error).split("\n")));
  }
  const tags = all.flatMap(({ id, tags }) => {
    const words = new Set(Object.entries(tags).flatMap(([tag, value]) => translateTag(tag, value, all) ?? []));
    return words.size === 0 ? [] : [[String(id), ...words]];
  });
  const { systemId, timeline } = server;
  const plan = {
    id,
    source: kind,
    primary: memberOf(primary),
    standbys: standbys.map(memberOf),
    systemId,
    timeline,
    tags,
    given,
    accepted,
  };
  const ports = listenersOf(config).map(([section, key, address]) => `${formatHostPort(address)} (${section}.${key})`);
  const unroutable = findUnroutableRules(
    config.postgresql.hba,
    machines.map((one) => one.routerAddress),
    config.router,
  );
  return { plan, nodes, differences, ports, unroutable, obstacles };
}

/** Describes a draft, without its obstacles. */
export function formatDraft({ plan, nodes, differences, ports, unroutable }: AdoptionDraft): string[] {
  const notes = new Set(nodes.flatMap(({ config }) => config.notes));
  const shown = (value: string): string => value || "(none)";
  return [
    "Members:",
    ...nodes.map(({ member: { name, host }, config: { settings } }, at) =>
      `  node ${settings["node.id"]}: ${name} (${host}), ${at === 0 ? "primary" : "standby"}, ` +
      (plan.source === "remote" ? "copies the source" : `keeps ${settings["postgresql.data_dir"]}`)
    ),
    "Different afterwards:",
    ...differences.map(({ name, before, after }) => `  ${name}: ${shown(before)} -> ${shown(after)}`),
    `Ports that will be open: ${ports.join(", ")}`,
    ...unroutable.flatMap(({ name, commands }) => [
      `The routers will reject the clients of pg_hba ${name}. To admit them after the adoption:`,
      `  ${commands.join(" && ") || "see docs/guides/router.md"}`,
    ]),
    ...notes.size > 0 ? ["Not carried over:", ...notes.values().map((note) => `  ${note}`)] : [],
  ];
}
