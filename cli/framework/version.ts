/**
 * The version of this program, as `deno.json` declares it.
 *
 * @module
 */
import manifest from "../../deno.json" with { type: "json" };

export const VERSION: string = manifest.version;

/** What `--version` prints. */
export function versionText(): string {
  const { os, arch } = Deno.build;
  return `pgraft ${VERSION} (deno ${Deno.version.deno}, ${os} ${arch})\n`;
}
