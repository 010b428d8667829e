/**
 * Connects the demo to its buttons in the web UI. The browser may call only cluster members, so both sides use the
 * key-value store as a mailbox: the browser writes the clicked button to one key, and the demo its status to another.
 *
 * @module
 */
import * as v from "valibot";
import { KV_GET_RESPONSE } from "../../server/kv/schemas.ts";
import type { LabNode } from "../lab/node.ts";
import { type ClusterAction, jsonRequest } from "./actions.ts";

/** A stale read uses the node's local state, so it also works while there is no leader. */
const REQUEST_PATH = "/v1/kv/demo/request?stale=true";
const STATUS_PATH = "/v1/kv/demo/status";
const REQUEST_TIMEOUT_MS = 500;

/** A click on a button. */
interface WebUiRequest {
  readonly action: ClusterAction;
  /** The revision of the key. The key is never deleted, so only a higher revision means another click. */
  readonly revision: number;
}

/** Stores the text that the web UI shows. If that fails, the previous text stays. */
export async function publishStatus(nodes: readonly LabNode[], text: string): Promise<void> {
  await callRunningNode(nodes, STATUS_PATH, jsonRequest("PUT", { value: text }));
}

/** Reads the latest click. Returns null if none is available, in which case the caller polls again. */
export async function fetchWebUiRequest(nodes: readonly LabNode[]): Promise<WebUiRequest | null> {
  const response = v.safeParse(KV_GET_RESPONSE, await callRunningNode(nodes, REQUEST_PATH));
  if (!response.success) return null;

  const button = response.output.value;
  const revision = response.output.mod_revision;
  switch (button) {
    case "kill":
    case "freeze":
      return { action: button, revision };
    case "mend": {
      // One button undoes both kinds of fault.
      const isAnyFrozen = nodes.some(({ condition }) => condition === "frozen");
      return { action: isAnyFrozen ? "thaw" : "back", revision };
    }
    default:
      return null;
  }
}

/** Calls the API of any running node. Returns null if it does not respond, as during a failover. */
async function callRunningNode(nodes: readonly LabNode[], path: string, init?: RequestInit): Promise<unknown> {
  const node = nodes.find(({ condition }) => condition === "running");
  if (!node) return null;

  try {
    const response = await node.fetchApi(path, { ...init, signal: AbortSignal.timeout(REQUEST_TIMEOUT_MS) });
    return await response.json();
  } catch {
    // The user can kill or freeze the node at any point of the request, and the caller polls again shortly.
    return null;
  }
}
