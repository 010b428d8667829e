/**
 * `deno task release [--check] [--out FOLDER]`: builds and tries the files of a release for this machine's platform.
 * Only the release workflow publishes them.
 *
 * @module
 */
import { createHash } from "node:crypto";
import { join, resolve } from "node:path";
import { parseArgs } from "node:util";
import { messageOf } from "../../base/mod.ts";
import { VERSION } from "../../cli/mod.ts";
import { archiveBinary, compileBinary, rehearseCompile } from "./binary.ts";
import { buildDeb } from "./deb.ts";
import { billOfMaterials, type Dependencies, readDependencies } from "./dependencies.ts";
import { buildNpmPackage } from "./npm.ts";
import { releaseBlockers, releaseNotes, type ReleaseSource } from "./release_rules.ts";
import { buildRpm } from "./rpm.ts";
import { DIST, printBuilt, readSourceText, runBuildTool, SOURCE_ROOT, stageText, stagingFolder } from "./tools.ts";
import { requireVersion } from "./verify.ts";

async function hasPassed(suite: "gate" | "soak"): Promise<boolean> {
  const status = new Deno.Command(Deno.execPath(), { args: ["task", suite, "--status"], cwd: SOURCE_ROOT });
  return (await status.output()).success;
}

async function readSource({ hasStandIns }: Dependencies): Promise<ReleaseSource> {
  const tags = await runBuildTool("git", ["tag", "--points-at", "HEAD"]);
  // `deno task jsr` changes these two files.
  const changes = await runBuildTool("git", ["status", "--porcelain", "--", ":!deno.json", ":!deno.lock"]);
  return {
    version: VERSION,
    changelog: await readSourceText("CHANGELOG.md"),
    tags: tags.split("\n"),
    isClean: changes === "",
    hasStandIns,
    hasPassedGate: await hasPassed("gate"),
    hasPassedSoak: await hasPassed("soak"),
  };
}

async function releaseNpmPackage(folder: string): Promise<void> {
  await using root = await stagingFolder();
  const file = await buildNpmPackage(folder);
  await runBuildTool("npm", ["install", "-g", "--prefix", root.path, file]);
  await requireVersion("The npm package", join(root.path, "bin/pgraft"));
}

async function releaseDeb(folder: string): Promise<void> {
  await using root = await stagingFolder();
  await runBuildTool("dpkg-deb", ["-x", await buildDeb(folder), root.path]);
  await requireVersion("The Debian package", join(root.path, "usr/bin/pgraft"));
}

async function releaseBinary(folder: string, { check }: { readonly check: boolean }): Promise<void> {
  await using root = await stagingFolder();
  const binary = join(root.path, "pgraft");
  try {
    await compileBinary(binary);
  } catch (error) {
    if (!check) throw error;
    // This differs only in the runtime, so it fails too if anything else is wrong.
    await rehearseCompile();
    return await printBuilt(
      "The binary was NOT built: the program compiles, but the compiler could not download its runtime",
    );
  }
  await requireVersion("The binary", binary);
  // No test runs the compiled program, so it must show a failover here.
  await printBuilt(await runBuildTool(binary, ["demo", "--check"]));
  await archiveBinary(root.path, folder);
}

/** Copies the files, and returns their checksums in the format of sha256sum. */
async function deliver(from: string, to: string): Promise<string> {
  await Deno.mkdir(to, { recursive: true });
  const names = await Array.fromAsync(Deno.readDir(from), ({ name }) => name);
  let sums = "";
  for (const name of names.sort()) {
    const content = await Deno.readFile(join(from, name));
    await Deno.writeFile(join(to, name), content);
    sums += `${createHash("sha256").update(content).digest("hex")}  ${name}\n`;
  }
  return sums;
}

async function release(args: string[]): Promise<void> {
  const { check, out } = parseArgs({
    args,
    options: { check: { type: "boolean", default: false }, out: { type: "string", default: join(DIST, "release") } },
  }).values;
  const dependencies = await readDependencies();
  const source = await readSource(dependencies);
  const blockers = releaseBlockers(source);
  for (const line of blockers) await printBuilt(`Before a release: ${line}`);
  if (!check && blockers.length > 0) {
    throw new Error("This commit is not ready for release. Use --check for a trial build");
  }
  await using built = await stagingFolder();
  await releaseNpmPackage(built.path);
  // Elsewhere only ctl runs, and the npm package provides it.
  if (Deno.build.os === "linux") {
    await releaseDeb(built.path);
    await buildRpm(built.path);
    await releaseBinary(built.path, { check });
  }
  await stageText(join(built.path, `pgraft-${VERSION}.cdx.json`), billOfMaterials(dependencies));
  const sums = await deliver(built.path, out);
  await stageText(join(out, "SHA256SUMS"), sums);
  await stageText(join(out, "NOTES.md"), `${releaseNotes(source)}\n`);
  await printBuilt(`In ${resolve(out)}:\n${sums.trimEnd()}`);
}

if (import.meta.main) {
  await release(Deno.args).catch(async (error) => {
    await printBuilt(messageOf(error));
    Deno.exitCode = 1;
  });
}
