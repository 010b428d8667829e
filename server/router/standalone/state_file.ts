/**
 * What a standalone router remembers across restarts: the current nodes and their CA. Its options name only those of
 * the day on which it was set up.
 *
 * @module
 */
import * as v from "valibot";
import { messageOf, readTextFileIfExists, writePrivateFile } from "../../../base/mod.ts";
import { logger } from "../../platform/observe/logger.ts";
import type { KnownNodes } from "./node_directory.ts";

const STRINGS = v.array(v.string());
const CONTENT = v.object({
  apis: STRINGS,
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

  /** `apis` are those of `--api`. An operator who changes them overrides what the router has learnt. */
  constructor(private readonly path: string, private readonly apis: readonly string[]) {}

  async read(): Promise<RememberedCluster | null> {
    try {
      const text = await readTextFileIfExists(this.path);
      if (text === null) return null;
      const { apis, ...cluster } = v.parse(CONTENT, JSON.parse(text));
      return apis.join() === this.apis.join() ? cluster : null;
    } catch (error) {
      this.#logFailure(error);
      return null;
    }
  }

  /** Writes the file if its content has changed. */
  async save(cluster: RememberedCluster): Promise<void> {
    const text = JSON.stringify({ apis: this.apis, ...cluster });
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
