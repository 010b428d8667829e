import { join } from "node:path";
import type { SlotSettings } from "../cluster/mod.ts";
import type { UpstreamConnection } from "../instance/mod.ts";

const FILE = "files.json";

/** The variable settings in the server's files. */
export interface ServerFiles {
  readonly upstream: UpstreamConnection | null;
  readonly names: string;
  readonly hba: "closed" | "open";
  readonly slots: SlotSettings;
}

/**
 * Saves the rendered settings for an agent that takes over a running server. No fsync is needed: after a machine
 * crash the server starts with newly written files.
 */
export async function saveServerFiles(
  directory: string,
  files: ServerFiles,
): Promise<void> {
  await Deno.writeTextFile(join(directory, FILE), JSON.stringify(files), {
    mode: 0o600,
  });
}

/** Reads the file of {@linkcode saveServerFiles}; null if it is missing or invalid. */
export async function loadServerFiles(
  directory: string,
): Promise<ServerFiles | null> {
  try {
    return JSON.parse(await Deno.readTextFile(join(directory, FILE)));
  } catch (error) {
    if (error instanceof Deno.errors.NotFound) return null;
    if (error instanceof SyntaxError) return null;
    throw error;
  }
}
