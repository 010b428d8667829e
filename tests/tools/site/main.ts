/**
 * `deno task docs site [BASE]` builds the site in `dist/site`, to be served below the path BASE.
 *
 * @module
 */
import { rm } from "node:fs/promises";
import { join } from "node:path";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";
import { buildSite } from "./build.ts";

const out = join(REPOSITORY_ROOT, "dist/site");
const repository = Deno.env.get("GITHUB_REPOSITORY");

await rm(out, { recursive: true, force: true });
await buildSite(out, {
  base: join("/", Deno.args[0] ?? "", "/"),
  repository: repository ? `https://github.com/${repository}` : null,
  commit: Deno.env.get("GITHUB_SHA") ?? "HEAD",
});
