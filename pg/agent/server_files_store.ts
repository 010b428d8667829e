import { join } from "node:path";
import type { Files } from "./agent_state.ts";

const FILE = "files.json";

/**
 * Saves the rendered settings for an agent that takes over a running server. No fsync is needed: after a machine
 * crash the server starts with newly written files.
 */
export async function keepFiles(
  directory: string,
  files: Files,
): Promise<void> {
  await Deno.writeTextFile(join(directory, FILE), JSON.stringify(files), {
    mode: 0o600,
  });
}

/** Reads the file of {@linkcode keepFiles}; null if it is missing or invalid. */
export async function readFiles(directory: string): Promise<Files | null> {
  try {
    return JSON.parse(await Deno.readTextFile(join(directory, FILE)));
  } catch (error) {
    if (error instanceof Deno.errors.NotFound) return null;
    if (error instanceof SyntaxError) return null;
    throw error;
  }
}
