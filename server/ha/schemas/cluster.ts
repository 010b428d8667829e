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
    spare_nodes: described(UINT, "Number of additional node failures that the cluster can tolerate"),
    text: v.string(),
  })),
  "Current availability to clients; null in a cluster without PostgreSQL",
);

/** The service that clients get now. */
export type ServiceJson = NonNullable<JsonOf<typeof SERVICE_SCHEMA>>;

export const BACKUP_HEALTH_SCHEMA = described(
  v.nullable(
    v.object({
      text: v.string(),
      claim: described(v.string(), "The backup summary in `text`, without the part about the last test restore"),
      problems: v.array(v.string()),
    }),
  ),
  "Backup status; null if no node has a backup repository",
);

/** The failure domains. A zone is a nearby data centre; a site is a region too distant for commits to wait for. */
const LAYOUT = v.object({
  survive: v.picklist(["node", "zone"]),
  zones: described(
    v.nullable(v.object({
      survives: described(v.boolean(), "Whether writes would continue without data loss if any one zone failed now"),
      degraded: described(v.boolean(), "Whether commits may be stored in only one zone despite survive=zone"),
      text: v.string(),
    })),
    "Whether the cluster can tolerate a zone failure; null if no zones are configured",
  ),
  sites: v.array(v.object({
    name: v.string(),
    active: described(v.boolean(), "Whether the primary is in this site"),
    members: v.array(UINT),
    behind_seconds: described(
      v.nullable(UINT),
      "Upper bound on the replication lag of the site's most advanced standby, in seconds; null if unknown",
    ),
  })),
});
export type LayoutJson = JsonOf<typeof LAYOUT>;

/** A primary is "open" once it accepts clients. The "sync rule" is the source of `synchronous_standby_names`. */
export const CLUSTER_RESPONSE = responseSchema("The cluster as this node sees it", {
  name: v.string(),
  leader_id: described(UINT, "The Raft leader; 0 for none"),
  term: UINT,
  has_quorum: v.boolean(),
  paused: described(v.boolean(), "Whether automatic failover is paused"),
  service: SERVICE_SCHEMA,
  primary: described(
    v.nullable(v.object({ id: UINT, epoch: UINT, timeline: UINT, lsn: v.string() })),
    "The current primary; null while no primary is accepting connections",
  ),
  sync: described(
    v.nullable(v.object({
      mode: SYNC_MODE_SCHEMA,
      standbys: v.array(UINT),
      required: described(UINT, "How many of the standbys must flush a commit"),
      degraded: described(v.boolean(), "Whether there is no synchronous standby although the mode calls for one"),
    })),
    "The latest synchronous replication configuration",
  ),
  layout: described(v.optional(LAYOUT), "Zone and site status; absent with one site and no zones"),
  backup: v.optional(BACKUP_HEALTH_SCHEMA),
  members: v.array(MEMBER),
  findings: described(v.array(FINDING_SCHEMA), "Health findings, most severe first"),
});
/** The cluster as one node sees it. */
export type ClusterJson = JsonOf<typeof CLUSTER_RESPONSE>;

/** What the cluster survives, and how far each other site is behind, in sentences without a period. */
export function describeLayout({ layout }: Pick<ClusterJson, "layout">): string[] {
  if (!layout) return [];

  const sentences = layout.zones ? [layout.zones.text] : [];
  for (const site of layout.sites) {
    if (site.active) continue;
    const lag = site.behind_seconds === null ? "not known to be up to date" : `at most ${site.behind_seconds} s behind`;
    sentences.push(`Site ${site.name} is ${lag}`);
  }
  return sentences;
}
