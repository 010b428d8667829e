/**
 * Finds the PostgreSQL binaries that can open a backup beside a running node.
 *
 * @module
 */
import { join } from "node:path";
import { type Binaries, findBinaries, findRememberedBinaries, hasCode } from "../../../pg/instance/mod.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import { logAtDebug } from "../../platform/observe/logger.ts";
import { resolveNodeBinaries } from "../../postgres/binaries.ts";

/** Finds the binaries of a backup's major version. After a major upgrade they are not those in `bin_dir`. */
export async function binariesOfMajor(config: NodeConfig, major: number): Promise<Binaries> {
  const { postgresql, node } = config;
  if (postgresql.binDir !== null) {
    // Whatever is wrong with bin_dir, the other locations may still have the right version.
    const configured = await findBinaries(postgresql.binDir).catch(logAtDebug("bin_dir has no usable PostgreSQL"));
    if (configured && configured.major === major) return configured;
  }

  const remembered = await findRememberedBinaries(join(node.dataDir, "run"), major);
  if (remembered) return remembered;
  return await resolveNodeBinaries(
    { ...config, postgresql: { ...postgresql, binDir: null, version: major } },
    () => Deno.mkdir(node.dataDir, { recursive: true, mode: 0o700 }),
  ).catch((cause) => {
    if (!hasCode(cause, "no_binaries")) throw cause;
    throw new Error(
      `The backup requires PostgreSQL ${major}, but its binaries were not found. ` +
        "Install them, or add their directory to PATH",
      { cause },
    );
  });
}
