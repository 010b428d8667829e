import type { LayoutJson } from "../../../server/ha/schemas.ts";
import type { ClusterNode, NodeClientResult } from "../nodes/mod.ts";

/** The fields of `GET /v1/cluster` that tests use. */
export interface PgClusterView {
  readonly leader_id: number;
  readonly paused: boolean;
  readonly primary:
    | { readonly id: number; readonly epoch: number; readonly timeline: number; readonly lsn: string }
    | null;
  readonly sync: {
    readonly mode: string;
    readonly standbys: readonly number[];
    readonly required: number;
    readonly degraded: boolean;
  } | null;
  readonly layout?: LayoutJson;
  readonly members: readonly PgMemberView[];
}

/** The fields of a member that tests use. */
export interface PgMemberView {
  readonly id: number;
  readonly kind: "data" | "witness";
  readonly role: string;
  readonly raft: string;
  readonly state: string;
  readonly open?: boolean;
  readonly trouble?: string | null;
  readonly config?: { readonly fault: string | null };
  readonly role_change?: { readonly exit_code: number | null } | null;
  readonly timeline?: number;
  readonly upstream_id?: number | null;
}

/** The fields of `GET /v1/explain` that tests use. */
export interface ExplainView {
  readonly phase: string;
  readonly mode: string;
  readonly epoch: number;
  readonly rules: readonly string[];
  readonly flushed: { readonly epoch: number; readonly lsn: string } | null;
  readonly next: string | null;
  readonly findings: readonly FindingView[];
  readonly members: readonly FindingView[];
}

/** A finding of `GET /v1/explain`. */
export interface FindingView {
  readonly member: number | null;
  readonly code: string;
  readonly text: string;
}

/** The fields of a `GET /v1/failover/history` record that tests use. */
export interface RecordView {
  readonly epoch: number;
  readonly kind: string;
  readonly reason: string;
  readonly from: number;
  readonly to: number;
  readonly timeline: number;
  readonly why: string;
  readonly gave_up: readonly string[];
  readonly possible_loss: string | null;
  readonly damage: string | null;
  readonly lost_at_ms: number;
  readonly opened_at_ms: number | null;
  readonly phases_ms: Readonly<Record<"detect" | "seal" | "promote" | "barrier" | "open", number | null>>;
  readonly gap_ms: number | null;
  readonly given_up: readonly {
    readonly id: number;
    readonly bytes: number | null;
    readonly commits: number | null;
    readonly may_be_acknowledged: boolean;
  }[];
}

const READ_TIMEOUT_MS = 1000;

/** Sends a GET request and returns the body, or throws. */
async function read(node: ClusterNode, path: string): Promise<unknown> {
  const options = { timeoutMs: READ_TIMEOUT_MS };
  const answer: NodeClientResult<unknown> = await node.client.request("GET", path, undefined, options);
  if (answer.kind === "ok") return answer.value;
  throw new Error(`Node ${node.id} on ${path}: ${answer.code}, ${answer.detail}`);
}

export async function readCluster(node: ClusterNode): Promise<PgClusterView> {
  return await read(node, "/v1/cluster") as PgClusterView;
}

/** Reads a node's explanation of the cluster's state. */
export async function readExplain(node: ClusterNode): Promise<ExplainView> {
  return await read(node, "/v1/explain") as ExplainView;
}

/** Reads the changes of primary, newest first. */
export async function readHistory(node: ClusterNode): Promise<RecordView[]> {
  const answer = await read(node, "/v1/failover/history");
  return (answer as { history: RecordView[] }).history;
}
