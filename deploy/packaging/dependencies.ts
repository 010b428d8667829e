import { Buffer } from "node:buffer";
import { join } from "node:path";
import * as v from "valibot";
import { invariant } from "../../base/mod.ts";
import { VERSION } from "../../cli/mod.ts";
import { readSourceText, runBuildTool } from "./tools.ts";

const MODULE_GRAPH = v.object({
  modules: v.array(v.object({ npmPackage: v.optional(v.string()) })),
  npmPackages: v.record(v.string(), v.object({ dependencies: v.array(v.string()), localPath: v.string() })),
});
const LOCK = v.object({ npm: v.record(v.string(), v.object({ integrity: v.string() })) });
const MANIFEST = v.object({ name: v.string(), version: v.string(), license: v.string() });

interface ShippedPackage extends v.InferOutput<typeof MANIFEST> {
  readonly folder: string;
  readonly sha512: string;
}

/** The npm packages that the program imports. The lock file also lists those of the tests. */
async function shippedPackages(): Promise<ShippedPackage[]> {
  const info = await runBuildTool(Deno.execPath(), ["info", "--json", "main.ts"]);
  const graph = v.parse(MODULE_GRAPH, JSON.parse(info));
  const lock = v.parse(LOCK, JSON.parse(await readSourceText("deno.lock")));
  const ids = new Set(graph.modules.flatMap((one) => one.npmPackage ?? []));
  const packages: ShippedPackage[] = [];
  for (const id of ids) {
    const [found, locked] = [graph.npmPackages[id], lock.npm[id]];
    invariant(found !== undefined && locked !== undefined, `${id} is not locked`);
    for (const dependency of found.dependencies) ids.add(dependency);
    const folder = found.localPath;
    const manifest = await Deno.readTextFile(join(folder, "package.json"));
    const hash = Buffer.from(locked.integrity.replace("sha512-", ""), "base64");
    packages.push({ ...v.parse(MANIFEST, JSON.parse(manifest)), folder, sha512: hash.toString("hex") });
  }
  return packages;
}

/** Lists the work of others in the program, with the license texts that their packages contain. */
export async function thirdPartyNotices(): Promise<string> {
  const parts = [
    `Deno ${Deno.version.deno} (MIT), copyright the Deno authors: https://github.com/denoland/deno/blob/main/LICENSE.md\n`,
  ];
  for (const { name, version, license, folder } of await shippedPackages()) {
    parts.push(`${name} ${version} (${license})\n`);
    for await (const file of Deno.readDir(folder)) {
      if (!/licen[cs]e/i.test(file.name)) continue;
      parts.push(await Deno.readTextFile(join(folder, file.name)));
    }
  }
  return parts.join("\n");
}

/** Writes the software bill of materials as CycloneDX. Deno counts as one component. */
export async function billOfMaterials(): Promise<string> {
  const libraries = (await shippedPackages()).map((one) => ({
    type: "library",
    name: one.name,
    version: one.version,
    purl: `pkg:npm/${one.name.replace("@", "%40")}@${one.version}`,
    licenses: [{ expression: one.license }],
    hashes: [{ alg: "SHA-512", content: one.sha512 }],
  }));
  const runtime = {
    type: "platform",
    name: "deno",
    version: Deno.version.deno,
    purl: `pkg:cargo/deno@${Deno.version.deno}`,
    licenses: [{ expression: "MIT" }],
  };
  const bom = {
    bomFormat: "CycloneDX",
    specVersion: "1.6",
    version: 1,
    metadata: { component: { type: "application", name: "pgraft", version: VERSION } },
    components: [runtime, ...libraries],
  };
  return `${JSON.stringify(bom, null, 2)}\n`;
}
