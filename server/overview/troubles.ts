import { present } from "../../base/mod.ts";
import {
  type ClusterFacts,
  type ExaminedMember,
  URGENT_RULES,
} from "../inspect/mod.ts";
import { memberTroubles } from "./member_troubles.ts";
import { clusterNotices } from "./notices.ts";
import {
  type FoundTrouble,
  isMemberSilent,
  nameInCluster,
  type Situation,
} from "./situation.ts";

const SEVERITIES = ["problem", "warning", "notice"];
/** A hundred abandoned slots must not make a hundred messages. `pgraft ctl doctor` lists them all. */
const MAX_FINDINGS_PER_RULE = 5;

const DAY_MS = 86_400_000;
const FULL_BYTES = 1024 ** 2;

interface Wording {
  title(member: ExaminedMember): string;
  /** What comes of it. The doctor's text follows, and leads over to the command. */
  readonly danger: string;
}

function certificateEnd({ certificates, nowMs }: ExaminedMember): string {
  const days =
    (Math.min(...certificates.map((one) => one.expiresAtMs)) - nowMs) / DAY_MS;
  if (days <= 0) return "has expired";
  return days < 2
    ? `expires in ${Math.ceil(24 * days)} h`
    : `expires in ${Math.floor(days)} days`;
}

const WORDINGS: Readonly<Record<keyof typeof URGENT_RULES, Wording>> = {
  disk: {
    title: ({ name, disks }) =>
      `a disk of ${name} ${
        disks.some(({ usage }) => usage && usage.freeBytes < FULL_BYTES)
          ? "is full"
          : "runs out of space"
      }`,
    danger: "A full disk stops the node. Never delete files in pg_wal",
  },
  wraparound: {
    title: () => "transaction IDs run out",
    danger: "Vacuum does not keep up",
  },
  connections: {
    title: ({ name }) => `connections run out on ${name}`,
    danger: "At the limit, new clients are refused",
  },
  archiver: {
    title: () => "archive_command fails",
    danger: "Its archive lacks the newest commits",
  },
  slot: {
    title: ({ name }) => `a replication slot on ${name} holds WAL back`,
    danger:
      "That WAL takes disk space. If you drop a slot, its reader must start over",
  },
  certificate: {
    title: (member) =>
      `a certificate of ${member.name} ${certificateEnd(member)}`,
    danger:
      "Connections fail after its end. Replace it and its key; that needs no restart",
  },
};

function noMajorityText({ cluster }: Situation): string {
  const missing = cluster.members.filter(isMemberSilent).map(({ name }) => name)
    .join(", ");
  return `Start ${
    missing || "the others"
  }, or mend the network. Waiting loses no commit. ` +
    "If they run and only this node is cut off, they may take writes: open their pages. " +
    "If they are lost for good, pgraft recover goes on without them, and can lose commits";
}

function* serviceTroubles(situation: Situation): Generator<FoundTrouble> {
  const { cluster, candidates } = situation;
  const { service, sync } = cluster;
  const base = { member_id: null, severity: "problem" } as const;
  if (service && !service.writable) {
    const lacksMajority = service.code === "no_majority";
    yield {
      ...base,
      kind: "service",
      title: lacksMajority
        ? "a majority of the nodes is missing"
        : "clients can't write",
      text: lacksMajority
        ? noMajorityText(situation)
        : service.next ?? "pgraft works on it",
      command: lacksMajority ? "systemctl start pgraft" : "pgraft ctl explain",
    };
  } else if (sync?.degraded) {
    yield {
      ...base,
      kind: "degraded",
      title: "commits wait for no standby",
      text:
        "New commits are only on the primary's disk until a standby is back",
      command: "pgraft ctl explain",
    };
  } else if (candidates === 0 && service?.spare_nodes) {
    yield {
      ...base,
      kind: "candidates",
      severity: "warning",
      title: "no standby may become the primary",
      text:
        "Each is in maintenance or tagged nofailover, so a primary that is lost is not replaced",
      command: "pgraft ctl explain",
    };
  }
}

function factsOf({ cluster, vitals }: Situation): ClusterFacts {
  const members = cluster.members.flatMap(({ id, name }) => {
    const facts = vitals.get(id)?.facts;
    return facts ? [{ id, name, ...facts }] : [];
  });
  return { cluster, hba: null, members, missing: [] };
}

function* doctorTroubles(situation: Situation): Generator<FoundTrouble> {
  const facts = factsOf(situation);
  for (const kind of Object.keys(WORDINGS) as (keyof typeof WORDINGS)[]) {
    const { title, danger } = WORDINGS[kind];
    const findings = [...URGENT_RULES[kind](facts)];
    for (
      const { member: name, text, ...one } of findings.slice(
        0,
        MAX_FINDINGS_PER_RULE,
      )
    ) {
      const member = present(
        facts.members.find((one) => one.name === name),
        "the member of a finding",
      );
      yield {
        ...one,
        kind,
        member_id: member.id,
        title: title(member),
        text: `${danger}. ${text}`,
      };
    }
  }
}

/** A problem of the backups begins with a clause that names it, or with the node that has it. */
function backupTitleOf(problem: string): string {
  if (problem.startsWith("Node ")) return "a node can't use the backup target";
  const [clause = ""] = problem.split(/[.:;] /);
  return clause.replace(/^[A-Z](?![A-Z])/, (letter) => letter.toLowerCase());
}

function backupTroubles({ cluster }: Situation): FoundTrouble[] {
  return (cluster.backup?.problems ?? []).map((text) => ({
    kind: "backup",
    severity: "problem",
    member_id: null,
    title: backupTitleOf(text),
    text: text.startsWith("WAL is not archived") && cluster.primary
      ? `${text}. ${
        nameInCluster(cluster, cluster.primary.id)
      } uploads it, and the members keep it on their disks meanwhile`
      : text,
    command: "pgraft ctl backup list",
  }));
}

/** Applies all rules. The worst comes first, and a cause such as a full disk before the server that it has stopped. */
export function findTroubles(situation: Situation): FoundTrouble[] {
  return [
    ...serviceTroubles(situation),
    ...doctorTroubles(situation),
    ...memberTroubles(situation),
    ...backupTroubles(situation),
    ...clusterNotices(situation),
  ].sort((a, b) =>
    SEVERITIES.indexOf(a.severity) - SEVERITIES.indexOf(b.severity)
  );
}
