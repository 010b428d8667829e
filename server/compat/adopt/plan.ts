import {
  formatHostPort,
  isUnspecified,
  parseHostPort,
} from "../../../base/mod.ts";
import { INIT_FILES } from "../../members/init.ts";
import type { SettingTexts } from "../../platform/config/report.ts";
import { type Imported, isPatroniTrue, mergeImported } from "../import.ts";
import type {
  MemberSurvey,
  PatroniService,
  TakeoverMember,
  TakeoverPlan,
} from "./machine.ts";
import { fromAllMembers, type RunMemberStep } from "./steps.ts";
import { besideConfig } from "./survey.ts";

/** An attempt that has changed nothing yet. */
export interface TakeoverDraft {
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

const RAFT_PORT = 7400;
const FLAG_TAGS = ["nofailover", "noloadbalance", "nosync", "clonefrom"];
/** Patroni's default priority is 1, and pgraft's 100. */
const PRIORITY = { offset: 99, max: 1000 };
/** These differ between members, or the safety of the steps rests on them. */
const OWN_SETTINGS =
  /^(node\.(id|name)|cluster\.(members|join|adopt|\w+_file)|raft\.(auto_tls|tls_(?!names)\w+)|\w+\.advertise|postgresql\.(managed|data_dir|os_user|superuser))$/;

function hasOwnHba(given: SettingTexts): boolean {
  return Object.keys(given).some((name) => name.startsWith("postgresql.hba."));
}

/** The standbys must reach PostgreSQL where they do now, and a mistake would show only in the last step. */
function listenProblems({ node, host }: Found, given: SettingTexts): string[] {
  const [now, then] = [node.settings, { ...node.settings, ...given }].map((
    one,
  ) => parseHostPort(one["postgresql.listen"] ?? ""));
  if (!now || !then) return [];
  const everywhere = host.includes(":") ? "::" : "0.0.0.0";
  const isKept = then.host === now.host && !isUnspecified(now.host);
  if (then.port === now.port && (isKept || then.host === everywhere)) return [];
  return [
    `PostgreSQL would not listen where the members reach it: give --postgresql-listen ${
      formatHostPort({ ...now, host: everywhere })
    }`,
  ];
}

function problemsOf(one: Found, primary: Found, given: SettingTexts): string[] {
  const [own, wanted] = [one.parameters.settings, primary.parameters.settings];
  const differing = Object.keys({ ...own, ...wanted }).filter((name) =>
    own[name] !== wanted[name] && !(name in given)
  );
  const isSameCluster = one.systemId === primary.systemId &&
    one.members.length === primary.members.length;
  return [
    ...one.problems,
    ...listenProblems(one, given),
    ...isSameCluster ? [] : [
      `It has another database or other members than ${primary.name}: see patronictl list`,
    ],
    ...differing.map((name) =>
      `${name} differs from the primary's, and all members get one value: give --set ${name}=VALUE`
    ),
    ...(one === primary && !hasOwnHba(given) ? one.hba.notes : []).map((note) =>
      `${note}: change it, or give all rules as --set postgresql.hba.NAME=RULE`
    ),
  ].map((problem) => `${one.name}: ${problem}`);
}

/** Returns the arguments of `pgraft ctl tags`, or null for a tag that has no equal. */
function translateTag(
  tag: string,
  value: string,
  all: readonly Found[],
): string[] | null {
  if (FLAG_TAGS.includes(tag)) {
    return isPatroniTrue(value) ? [`${tag}=true`] : [];
  }
  if (tag === "replicatefrom") {
    return all.filter(({ name }) => name === value).map(({ id }) =>
      `cascade_from=${id}`
    );
  }
  if (tag !== "failover_priority" || !/^-?\d+$/.test(value)) return null;
  const priority = Math.min(Number(value) + PRIORITY.offset, PRIORITY.max);
  return [
    Number(value) > 0 ? `failover_priority=${priority}` : "nofailover=true",
  ];
}

function configOf(
  one: Found,
  primary: Found,
  all: readonly Found[],
  given: SettingTexts,
): Imported {
  const port = parseHostPort(given["raft.listen"] ?? "")?.port ?? RAFT_PORT;
  const isSameHba = hasOwnHba(given) ||
    JSON.stringify(one.hba) === JSON.stringify(primary.hba);
  return mergeImported(
    one.node,
    one.parameters,
    ...hasOwnHba(given) ? [] : [primary.hba],
    {
      settings: {
        "node.id": String(one.id),
        "cluster.members": all.map(({ id, host }) =>
          `${id}@${formatHostPort({ host, port })}`
        ).join(", "),
        "cluster.adopt": "true",
        "cluster.secret_file": besideConfig(INIT_FILES.secret),
        "raft.listen": formatHostPort({
          host: one.host.includes(":") ? "::" : "0.0.0.0",
          port,
        }),
        "raft.auto_tls": "true",
        ...given,
      },
      notes: [
        ...isSameHba
          ? []
          : [`the pg_hba rules of ${one.name}: all members get the primary's`],
        ...Object.entries(one.tags).filter(([tag, value]) =>
          translateTag(tag, value, all) === null
        ).map(([tag]) => `tags.${tag}: pgraft has no equal`),
        ...all.length === 2
          ? [
            "the third vote: two nodes cannot fail over until you add a witness",
          ]
          : [],
      ],
    },
  );
}

function draftOf(all: readonly Found[], given: SettingTexts): TakeoverDraft {
  const [primary, second] = all.filter(({ isPrimary }) => isPrimary);
  if (!primary || second) {
    throw new Error(
      "The cluster must have exactly one primary: see patronictl list",
    );
  }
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
    const words = new Set(
      Object.entries(tags).flatMap(([tag, value]) =>
        translateTag(tag, value, all) ?? []
      ),
    );
    return words.size === 0 ? [] : [[String(id), ...words]];
  });
  return {
    plan: {
      id: crypto.randomUUID(),
      primary: memberOf(primary),
      standbys: standbys.map(memberOf),
      tags,
    },
    nodes,
    notes: [...new Set(nodes.flatMap(({ config }) => config.notes))],
  };
}

/**
 * Asks every member, and checks all that can be checked while Patroni runs. Changes nothing.
 *
 * @param ask Reaches the members.
 * @param service Patroni's unit; null to find it.
 * @param given The operator's settings for all nodes.
 * @throws {Error} With a line for each obstacle.
 */
export async function planTakeover(
  ask: RunMemberStep,
  service: string | null,
  given: SettingTexts,
): Promise<TakeoverDraft> {
  const clash = Object.keys(given).find((name) => OWN_SETTINGS.test(name));
  if (clash) {
    throw new Error(`pgraft adopt sets ${clash} itself: leave that flag out`);
  }
  const local = await ask(null, "survey", { service });
  const all = await fromAllMembers(local.members.map(async (member, at) => {
    const survey = await ask(member, "survey", { service });
    if (survey.name === member.name) {
      return { ...survey, ...member, id: at + 1 };
    }
    throw new Error(
      `${member.name}: ${member.host} leads to ${survey.name}, and each member needs a machine of its own`,
    );
  }));
  const draft = draftOf(all, given);
  const { nodes, plan: { id } } = draft;
  await fromAllMembers(
    nodes.map(({ member, config: { settings } }) =>
      ask(member, "check", { settings })
    ),
  );
  await fromAllMembers(
    nodes.map(({ member, config: { settings } }) =>
      ask(member, "meet", { id, settings })
    ),
  );
  return draft;
}
