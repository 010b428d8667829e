/**
 * `deno task release [--check] [--out FOLDER]`: builds and tries the files of a release for this machine's platform.
 * Only the release workflow publishes them.
 *
 * @module
 */
import { createHash } from "node:crypto";
import { join, resolve } from "node:path";
import { parseArgs } from "node:util";
import { messageOf } from "../../../base/mod.ts";
import { VERSION } from "../../../cli/mod.ts";
import { archiveBinary, compileBinary, rehearseCompile } from "../../../deploy/packaging/binary.ts";
import { buildDeb } from "../../../deploy/packaging/deb.ts";
import { billOfMaterials, type Dependencies, readDependencies } from "../../../deploy/packaging/dependencies.ts";
import { buildNpmPackage } from "../../../deploy/packaging/npm.ts";
import { buildRpm } from "../../../deploy/packaging/rpm.ts";
import {
  DIST,
  printBuilt,
  readSourceText,
  runBuildTool,
  SOURCE_ROOT,
  stageText,
  stagingFolder,
} from "../../../deploy/packaging/tools.ts";
import { requireVersion } from "../../../deploy/packaging/verify.ts";
import { readHistory } from "../gate/history.ts";
import { discoverJobs, suiteOf } from "../gate/jobs.ts";
import { readRecord, unreleasedRuns } from "../gate/record.ts";
import { releaseBlockers, releaseNotes, type ReleaseSource } from "./criteria.ts";

async function readSource({ hasStandIns }: Dependencies): Promise<ReleaseSource> {
  const tags = await runBuildTool("git", ["tag", "--points-at", "HEAD"]);
  // `deno task jsr` changes these two files.
  const changes = await runBuildTool("git", ["status", "--porcelain", "--", ":!deno.json", ":!deno.lock"]);
  const history = await readHistory(SOURCE_ROOT, VERSION);
  return {
    version: VERSION,
    changelog: await readSourceText("CHANGELOG.md"),
    tags: tags.split("\n"),
    isClean: changes === "",
    hasStandIns,
    jobs: (await discoverJobs()).map((job) => ({ name: job.name, suite: suiteOf(job) })),
    candidates: history.candidates,
    runs: unreleasedRuns(await readRecord(SOURCE_ROOT), history),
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
  // No test runs the compiled program, so it must show a failover, a backup and a restore here.
  await Deno.chmod(root.path, 0o755);
  await printBuilt(await runBuildTool(join(SOURCE_ROOT, ".ci/check-artifact"), [binary]));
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
