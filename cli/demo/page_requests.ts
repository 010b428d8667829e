import * as v from "valibot";
import { KV_GET_RESPONSE } from "../../server/schemas/mod.ts";
import type { DemoNodeProcess } from "./node.ts";
import type { DemoAction } from "./screen.ts";

/** The page may call only members, so it talks to the demo through their key-value store. */
const REQUEST_PATH = "/v1/kv/demo/request?stale=true";
const STATUS_PATH = "/v1/kv/demo/status";
const TIMEOUT_MS = 500;

/** What a button of the page asks for. */
export interface PageRequest {
  /** Tells a new request from one that was carried out. */
  readonly revision: number;
  readonly action: Exclude<DemoAction, "quit">;
}

/** Null if no node answers, as in a failover. The caller asks again soon. */
async function askRunningNode(
  nodes: readonly DemoNodeProcess[],
  path: string,
  init: RequestInit = {},
): Promise<unknown> {
  const node = nodes.find((one) => one.condition() === "running");
  const signal = AbortSignal.timeout(TIMEOUT_MS);
  return await node?.ask(path, { ...init, signal }).then((one) => one.json())
    .catch(() => null) ?? null;
}

/** Reads the page's last request; null if there is none. */
export async function readPageRequest(
  nodes: readonly DemoNodeProcess[],
): Promise<PageRequest | null> {
  const key = v.safeParse(
    KV_GET_RESPONSE,
    await askRunningNode(nodes, REQUEST_PATH),
  );
  if (!key.success) return null;
  const { value, mod_revision: revision } = key.output;
  if (value === "kill" || value === "freeze") {
    return { revision, action: value };
  }
  if (value !== "mend") return null;
  const isFrozen = nodes.some((one) => one.condition() === "frozen");
  return { revision, action: isFrozen ? "thaw" : "back" };
}

/** Gives the page the line that says what the demo's client has seen. */
export async function publishDemoStatus(
  nodes: readonly DemoNodeProcess[],
  text: string,
): Promise<void> {
  await askRunningNode(nodes, STATUS_PATH, {
    method: "PUT",
    headers: { "content-type": "application/json" },
    body: JSON.stringify({ value: text }),
  });
}
