// Tests the list of third-party code in a release. "Stand-ins" are local replacements for @std/cli and @std/http, which
// deno.json can link in place of the JSR packages.

import { assertEquals, assertMatch, assertRejects } from "@std/assert";
import manifest from "../../deno.json" with { type: "json" };
import { billOfMaterials, parseDependencies, readDependencies, thirdPartyNotices } from "./dependencies.ts";

const HASH = "ab".repeat(32);
const LOCK = { npm: {}, jsr: { "@std/assert@1.0.19": { integrity: HASH }, "@std/cli@1.0.32": { integrity: HASH } } };

/** What `deno info --json` says of a program with these imports from JSR. Its `packages` are all that are locked. */
function graphOf(imports: Record<string, string>): unknown {
  const redirects = Object.entries(imports).map(([from, path]) => [from, `https://localhost/${path}`]);
  return {
    modules: redirects.map(([, specifier]) => ({ kind: "esm", specifier })),
    redirects: Object.fromEntries(redirects),
    packages: { "@std/assert@1": "@std/assert@1.0.19", "@std/cli@1": "@std/cli@1.0.32" },
    npmPackages: {},
  };
}

/** A program that imports two modules of @std/cli. It does not import @std/assert, which only tests use. */
const IMPORTS_STD_CLI = graphOf({
  "jsr:/@std/cli@^1.0.0/parse-args": "@std/cli/1.0.32/parse_args.ts",
  "jsr:@std/cli@^1.0.32": "@std/cli/1.0.32/mod.ts",
});

Deno.test("a program that imports @std from JSR has no stand-ins", async () => {
  const dependencies = await parseDependencies(IMPORTS_STD_CLI, LOCK);

  assertEquals(dependencies.hasStandIns, false);
});

Deno.test("the third-party notices have the license of an imported JSR package", async () => {
  const dependencies = await parseDependencies(IMPORTS_STD_CLI, LOCK);

  assertMatch(thirdPartyNotices(dependencies), /^@std\/cli 1\.0\.32 \(MIT\)\n\nCopyright the Deno authors/m);
});

Deno.test("the bill of materials lists each imported JSR package once, and no test dependency", async () => {
  const dependencies = await parseDependencies(IMPORTS_STD_CLI, LOCK);

  const [_runtime, ...libraries] = JSON.parse(billOfMaterials(dependencies)).components;

  assertEquals(libraries, [{
    type: "library",
    name: "@std/cli",
    version: "1.0.32",
    purl: "pkg:generic/%40std/cli@1.0.32",
    licenses: [{ expression: "MIT" }],
    hashes: [{ alg: "SHA-256", content: HASH }],
  }]);
});

Deno.test("a JSR package with an unknown license fails the build", async () => {
  // The license is known only for the scope @std.
  const graph = graphOf({ "jsr:@other/cli@1": "@other/cli/1.0.0/mod.ts" });

  await assertRejects(() => parseDependencies(graph, LOCK), Error, "license of jsr:@other/cli@1 is not known");
});

Deno.test("a JSR package whose version is not locked fails the build", async () => {
  // `LOCK` has 1.0.32.
  const graph = graphOf({ "jsr:@std/cli@1": "@std/cli/1.0.33/mod.ts" });

  await assertRejects(() => parseDependencies(graph, LOCK), Error, "@std/cli@1.0.33 is not locked");
});

Deno.test("pgraft depends on either the stand-ins or the JSR packages, as deno.json selects", async () => {
  const replaceable = ["@std/cli", "@std/http"];
  const linksStandIns = "links" in manifest;

  const { hasStandIns, packages } = await readDependencies();

  const fromJsr = packages.map(({ name }) => name).filter((name) => replaceable.includes(name));
  assertEquals(hasStandIns, linksStandIns);
  assertEquals(fromJsr.sort(), linksStandIns ? [] : replaceable);
});

Deno.test("every dependency has an exact version, so a release cannot pick up an untested one", () => {
  const ranges = Object.values(manifest.imports).filter((specifier) => !/@\d+\.\d+\.\d+$/.test(specifier));

  assertEquals(ranges, []);
});
