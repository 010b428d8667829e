import { Buffer } from "node:buffer";
import { join } from "node:path";
import * as v from "valibot";
import { invariant } from "../../base/mod.ts";
import { VERSION } from "../../cli/mod.ts";
import { readSourceText, runBuildTool } from "./tools.ts";

const MODULE_GRAPH = v.object({
  modules: v.array(v.object({ specifier: v.string(), npmPackage: v.optional(v.string()) })),
  redirects: v.record(v.string(), v.string()),
  npmPackages: v.record(v.string(), v.object({ dependencies: v.array(v.string()), localPath: v.string() })),
});
const LOCKED = v.record(v.string(), v.object({ integrity: v.string() }));
const LOCK = v.object({ npm: LOCKED, jsr: v.optional(LOCKED, {}) });
const MANIFEST = v.object({ name: v.string(), version: v.string(), license: v.string() });

/** Deno fetches only the modules of a JSR package, and not its license. */
const STD_NOTICE = "Copyright the Deno authors: https://github.com/denoland/std/blob/main/LICENSE\n";

type ModuleGraph = v.InferOutput<typeof MODULE_GRAPH>;
type Lock = v.InferOutput<typeof LOCK>;

interface ShippedPackage extends v.InferOutput<typeof MANIFEST> {
  readonly purl: string;
  readonly hash: { readonly alg: "SHA-256" | "SHA-512"; readonly content: string };
  readonly notices: readonly string[];
}

/** The code that the program imports. The lock file also lists that of the tests. */
export interface Dependencies {
  readonly packages: readonly ShippedPackage[];
  readonly hasStandIns: boolean;
}

async function npmPackages(graph: ModuleGraph, lock: Lock): Promise<ShippedPackage[]> {
  const ids = new Set(graph.modules.flatMap((one) => one.npmPackage ?? []));
  const packages: ShippedPackage[] = [];
  for (const id of ids) {
    const [found, locked] = [graph.npmPackages[id], lock.npm[id]];
    invariant(found !== undefined && locked !== undefined, `${id} is not locked`);
    for (const dependency of found.dependencies) ids.add(dependency);
    const read = (name: string): Promise<string> => Deno.readTextFile(join(found.localPath, name));
    const manifest = v.parse(MANIFEST, JSON.parse(await read("package.json")));
    const names = await Array.fromAsync(Deno.readDir(found.localPath), ({ name }) => name);
    const hash = Buffer.from(locked.integrity.replace("sha512-", ""), "base64");
    packages.push({
      ...manifest,
      purl: `pkg:npm/${manifest.name.replace("@", "%40")}@${manifest.version}`,
      hash: { alg: "SHA-512", content: hash.toString("hex") },
      notices: await Promise.all(names.filter((name) => /licen[cs]e/i.test(name)).map(read)),
    });
  }
  return packages;
}

/** Each import from JSR is redirected to a URL with the path `/@SCOPE/NAME/VERSION/FILE`. */
function jsrPackages(graph: ModuleGraph, lock: Lock): ShippedPackage[] {
  const packages = new Map<string, ShippedPackage>();
  for (const [specifier, url] of Object.entries(graph.redirects)) {
    if (!specifier.startsWith("jsr:")) continue;
    const [, name, version] = /^\/(@std\/[^/]+)\/([^/]+)\//.exec(new URL(url).pathname) ?? [];
    if (!name || !version) throw new Error(`The license of ${specifier} is not known: add it to dependencies.ts`);
    const id = `${name}@${version}`;
    const locked = lock.jsr[id];
    invariant(locked !== undefined, `${id} is not locked`);
    packages.set(id, {
      name,
      version,
      license: "MIT",
      // Package URLs have no type for JSR.
      purl: `pkg:generic/${id.replace("@", "%40")}`,
      // This is the hash of the package's manifest, which has that of each file.
      hash: { alg: "SHA-256", content: locked.integrity },
      notices: [STD_NOTICE],
    });
  }
  return [...packages.values()];
}

/** Finds the dependencies in the output of `deno info --json` and in the lock file. */
export async function parseDependencies(info: unknown, lockFile: unknown): Promise<Dependencies> {
  const [graph, lock] = [v.parse(MODULE_GRAPH, info), v.parse(LOCK, lockFile)];
  return {
    packages: [...jsrPackages(graph, lock), ...await npmPackages(graph, lock)],
    hasStandIns: graph.modules.some(({ specifier }) => specifier.includes("/std_stand_ins/")),
  };
}

/** Asks Deno what the program in this source tree imports. */
export async function readDependencies(): Promise<Dependencies> {
  const info = await runBuildTool(Deno.execPath(), ["info", "--json", "main.ts"]);
  return await parseDependencies(JSON.parse(info), JSON.parse(await readSourceText("deno.lock")));
}

/** Lists the work of others in the program, with the license texts that their packages contain. */
export function thirdPartyNotices({ packages }: Dependencies): string {
  return [
    `Deno ${Deno.version.deno} (MIT), copyright the Deno authors: https://github.com/denoland/deno/blob/main/LICENSE.md\n`,
    ...packages.flatMap(({ name, version, license, notices }) => [`${name} ${version} (${license})\n`, ...notices]),
  ].join("\n");
}

/** Writes the software bill of materials as CycloneDX. Deno counts as one component. */
export function billOfMaterials({ packages }: Dependencies): string {
  const libraries = packages.map(({ name, version, purl, license, hash }) => ({
    type: "library",
    name,
    version,
    purl,
    licenses: [{ expression: license }],
    hashes: [hash],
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
