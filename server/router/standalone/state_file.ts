/**
 * What a standalone router remembers across restarts: the current nodes and their CA. Its options name only those of
 * the day on which it was set up.
 *
 * @module
 */
import { hash } from "node:crypto";
import * as v from "valibot";
import { messageOf, readTextFileIfExists, writePrivateFile } from "../../../base/mod.ts";
import { logger } from "../../platform/observe/logger.ts";
import type { KnownNodes } from "./node_directory.ts";

const STRINGS = v.array(v.string());
const CONTENT = v.object({
  apis: STRINGS,
  tokenDigest: v.optional(v.string(), ""),
  seenApis: v.optional(STRINGS, []),
  nodes: v.object({
    seeds: STRINGS,
    membership: v.object({
      index: v.number(),
      incarnations: v.array(v.number()),
      apis: STRINGS,
      replicaApis: v.optional(STRINGS, []),
    }),
  }),
  ca: v.nullable(v.object({ configured: v.string(), current: v.string() })),
});
/** How many addresses of present and former nodes are remembered. */
const MAX_SEEN_APIS = 256;
const LOG = logger("router");

/** The CAs of the nodes' API, as PEM. */
export interface TrustedCa {
  /** The content of `--ca-file`. */
  readonly configured: string;
  /** Differs after the cluster has rotated its CA. */
  readonly current: string;
}

export interface RememberedCluster {
  readonly nodes: KnownNodes;
  readonly ca: TrustedCa | null;
}

/** The file of `--state-file`. The router works without it, so failures are only logged. */
export class RouterStateFile {
  #written = "";
  #lastFailure = "";
  /** The address of every node that has been a member, oldest first. */
  #seenApis: readonly string[] = [];

  readonly #tokenDigest: string;

  /** `apis` and `token` are those with which the router starts. */
  constructor(private readonly path: string, private readonly apis: readonly string[], token: string) {
    this.#tokenDigest = hash("sha256", token);
  }

  /**
   * Returns what was saved, unless the operator has changed `--api`. A token rotation changes that list too, but only to
   * nodes that the router has seen, some of which may have been removed since.
   */
  async read(): Promise<RememberedCluster | null> {
    try {
      const text = await readTextFileIfExists(this.path);
      if (text === null) return null;
      const { apis, tokenDigest, seenApis, ...cluster } = v.parse(CONTENT, JSON.parse(text));
      const isKnown = (url: string): boolean => seenApis.some((api) => url.endsWith(`//${api}`));
      const isRotation = tokenDigest !== this.#tokenDigest && this.apis.every(isKnown);
      if (apis.join() !== this.apis.join() && !isRotation) return null;
      this.#seenApis = seenApis;
      return cluster;
    } catch (error) {
      this.#logFailure(error);
      return null;
    }
  }

  /** Writes the file if its content has changed. */
  async save(cluster: RememberedCluster): Promise<void> {
    const members = cluster.nodes.membership?.apis ?? [];
    this.#seenApis = [...new Set([...this.#seenApis, ...members])].slice(-MAX_SEEN_APIS);
    const text = JSON.stringify({
      apis: this.apis,
      tokenDigest: this.#tokenDigest,
      seenApis: this.#seenApis,
      ...cluster,
    });
    if (text === this.#written) return;
    try {
      await writePrivateFile(this.path, text);
      this.#written = text;
    } catch (error) {
      this.#logFailure(error);
    }
  }

  #logFailure(error: unknown): void {
    const reason = messageOf(error);
    if (reason === this.#lastFailure) return;
    this.#lastFailure = reason;
    LOG.warning("router_state_file_failed", "Could not use the router's state file", { path: this.path, reason });
  }
}
