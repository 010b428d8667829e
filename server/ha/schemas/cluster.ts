/**
 * The response of `/v1/cluster`: availability, replication, failure domains, nodes and health findings.
 *
 * @module
 */
import * as v from "valibot";
import type { JsonOf } from "../../platform/http/contract.ts";
import { described, responseSchema, UINT } from "../../platform/http/schemas.ts";
import { FINDING_SCHEMA } from "./finding.ts";
import { MEMBER } from "./member.ts";

/**
 * Whether commits wait for standbys. `quorum` and `strict` differ when one of two database nodes fails: `quorum` then
 * stops waiting, and `strict` blocks writes. With `off`, replication is asynchronous.
 */
export const SYNC_MODE_SCHEMA = v.picklist(["quorum", "strict", "off"]);

/** The service that a PostgreSQL client would get if it connected now. */
export const SERVICE_SCHEMA = described(
  v.nullable(v.object({
    code: v.string(),
    writable: v.boolean(),
    spare_nodes: described(UINT, "How many more nodes may fail"),
    text: v.string(),
  })),
  "What clients get now; null in a cluster without PostgreSQL",
);

/** The service that clients get now. */
export type ServiceJson = NonNullable<JsonOf<typeof SERVICE_SCHEMA>>;

export const BACKUP_HEALTH_SCHEMA = described(
  v.nullable(
    v.object({
      text: v.string(),
      claim: described(v.string(), "The text without the last test"),
      problems: v.array(v.string()),
    }),
  ),
  "How far backups protect the cluster; null if no member has a backup target",
);

/** The failure domains. A zone is a nearby data centre; a site is a region too distant for commits to wait for. */
const LAYOUT = v.object({
  survive: v.picklist(["node", "zone"]),
  zones: described(
    v.nullable(v.object({
      survives: described(v.boolean(), "Whether writes would go on, with every commit, if any one zone were lost now"),
      degraded: described(v.boolean(), "Commits may be in one zone only, although survive asks for two"),
      text: v.string(),
    })),
    "Null without zones",
  ),
  sites: v.array(v.object({
    name: v.string(),
    active: described(v.boolean(), "Whether the primary is there"),
    members: v.array(UINT),
    behind_seconds: described(v.nullable(UINT), "Its best copy has all WAL up to so long ago; null if unknown"),
  })),
});
export type LayoutJson = JsonOf<typeof LAYOUT>;

/** A primary is "open" once it accepts clients. The "sync rule" is the source of `synchronous_standby_names`. */
export const CLUSTER_RESPONSE = responseSchema("The cluster as this node sees it", {
  name: v.string(),
  leader_id: described(UINT, "The Raft leader; 0 for none"),
  term: UINT,
  has_quorum: v.boolean(),
  paused: described(v.boolean(), "Whether automatic failover is suspended"),
  service: SERVICE_SCHEMA,
  primary: described(
    v.nullable(v.object({ id: UINT, epoch: UINT, timeline: UINT, lsn: v.string() })),
    "Null while no primary is open",
  ),
  sync: described(
    v.nullable(v.object({
      mode: SYNC_MODE_SCHEMA,
      standbys: v.array(UINT),
      required: described(UINT, "How many of the standbys must flush a commit"),
      degraded: described(v.boolean(), "Commits wait for no standby, although the mode asks for one"),
    })),
    "The newest sync rule",
  ),
  layout: described(v.optional(LAYOUT), "Absent without zones and with one site"),
  backup: v.optional(BACKUP_HEALTH_SCHEMA),
  members: v.array(MEMBER),
  findings: described(v.array(FINDING_SCHEMA), "What is wrong or worth knowing, the worst first"),
});
/** The cluster as one node sees it. */
export type ClusterJson = JsonOf<typeof CLUSTER_RESPONSE>;

/** What the cluster survives, and how far each other site is behind, in sentences without a period. */
export function describeLayout({ layout }: Pick<ClusterJson, "layout">): string[] {
  if (!layout) return [];

  const sentences = layout.zones ? [layout.zones.text] : [];
  for (const site of layout.sites) {
    if (site.active) continue;
    const lag = site.behind_seconds === null ? "not known to be current" : `at most ${site.behind_seconds} s behind`;
    sentences.push(`Site ${site.name} is ${lag}`);
  }
  return sentences;
}
