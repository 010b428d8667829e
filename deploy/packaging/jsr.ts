/**
 * `deno task jsr` replaces the stand-ins with the `@std` packages of JSR, in this checkout's `deno.json` and
 * `deno.lock`. `git restore deno.json deno.lock` undoes that.
 *
 * @module
 */
import { join } from "node:path";
import manifest from "../../deno.json" with { type: "json" };
import { runBuildTool, SOURCE_ROOT } from "./tools.ts";

const unlinked = JSON.stringify({ ...manifest, links: undefined }, null, 2);
await Deno.writeTextFile(join(SOURCE_ROOT, "deno.json"), `${unlinked}\n`);
// The lock file keeps the versions of npm's packages, and gains those of JSR.
await runBuildTool(Deno.execPath(), ["install", "--frozen=false"]);
// The command above succeeds even if JSR is out of reach.
await runBuildTool(Deno.execPath(), ["install", "--entrypoint", "main.ts"]);
await runBuildTool(Deno.execPath(), ["fmt", "deno.json"]);
