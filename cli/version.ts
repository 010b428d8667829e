import manifest from "../deno.json" with { type: "json" };

/** The version of pgraft. */
export const VERSION: string = manifest.version;

/**
 * Formats the versions of pgraft and Deno, and the platform.
 *
 * @returns The text, with a line feed at its end.
 */
export function versionText(): string {
  const { os, arch } = Deno.build;
  return `pgraft ${VERSION} (deno ${Deno.version.deno}, ${os} ${arch})\n`;
}
