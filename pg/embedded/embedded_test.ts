// Tests the embedded PostgreSQL, which pgraft downloads as an npm package and copies into a directory of its own.

import { assert, assertEquals, assertGreater, assertMatch, assertRejects } from "@std/assert";
import { dirname, join } from "node:path";
import { withTempDirectory } from "../../tests/kits/base/directory.ts";
import { imitateRuntime } from "../../tests/kits/nodes/mod.ts";
import { copyPackage, provideEmbedded } from "./provide.ts";
import { EmbeddedError, embeddedMajors, listPinnedPackages, npmPlatform } from "./packages.ts";

const PLATFORMS = ["linux-x64", "linux-arm64"];
/** npm cannot deliver symlinks, so a package lists them in a file. `target` is the link to create. */
const LINK = { source: "native/lib/libq.so.5", target: "native/lib/libq.so" };

/** Creates a package as npm delivers it, readable by its owner only. */
async function createPackage(
  root: string,
  links: unknown = [LINK],
): Promise<{ source: string; fetch: () => Promise<string>; destination: string }> {
  const source = join(root, "package");
  const files = {
    "native/bin/postgres": "server",
    "native/lib/libq.so.5": "library",
    "native/pg-symlinks.json": JSON.stringify(links),
  };
  for (const [path, text] of Object.entries(files)) {
    await Deno.mkdir(dirname(join(source, path)), { recursive: true, mode: 0o700 });
    await Deno.writeTextFile(join(source, path), text, { mode: 0o600 });
  }
  return { source, fetch: () => Promise.resolve(source), destination: join(root, "copies", "postgresql-1") };
}

async function namesIn(directory: string): Promise<string[]> {
  return (await Array.fromAsync(Deno.readDir(directory))).map(({ name }) => name).sort();
}

/** Lists a directory again and again until `work` is done. Returns the number of entries, or null, for each time. */
async function countEntriesDuring(work: Promise<unknown>, directory: string): Promise<(number | null)[]> {
  let isDone = false;
  const finished = work.finally(() => isDone = true);
  const counts: (number | null)[] = [];
  while (!isDone) counts.push(await namesIn(directory).then(({ length }) => length, () => null));
  await finished;
  return counts;
}

Deno.test("copyPackage() makes the copy readable and executable for all users", () =>
  withTempDirectory(async (root) => {
    const { fetch, destination } = await createPackage(root);

    await copyPackage(destination, fetch);

    for (const path of ["", "native", "native/bin/postgres", "native/lib"]) {
      const { mode } = await Deno.stat(join(destination, path));
      assertEquals((mode ?? 0) & 0o755, 0o755, path);
    }
  }));

Deno.test("copyPackage() creates the package's symlinks", () =>
  withTempDirectory(async (root) => {
    const { fetch, destination } = await createPackage(root);

    await copyPackage(destination, fetch);

    assertEquals(await Deno.readLink(join(destination, LINK.target)), "libq.so.5");
    assertEquals(await Deno.readTextFile(join(destination, LINK.target)), "library");
  }));

Deno.test("concurrent calls of copyPackage() leave one copy", () =>
  withTempDirectory(async (root) => {
    const { fetch, destination } = await createPackage(root);

    const hasCopied = await Promise.all([copyPackage(destination, fetch), copyPackage(destination, fetch)]);

    assert(hasCopied.includes(true));
    assertEquals(await namesIn(dirname(destination)), ["postgresql-1"]);
  }));

Deno.test("copyPackage() reuses an existing copy without fetching the package", () =>
  withTempDirectory(async (root) => {
    const { fetch, destination } = await createPackage(root);
    await copyPackage(destination, fetch);

    const hasCopied = await copyPackage(destination, () => Promise.reject(new Error("Fetched again")));

    assertEquals(hasCopied, false);
  }));

Deno.test("copyPackage() never shows a partial copy", () =>
  withTempDirectory(async (root) => {
    const { source, fetch, destination } = await createPackage(root);
    const extraFiles = 200;
    for (let file = 0; file < extraFiles; file++) await Deno.writeTextFile(join(source, "native/lib", `${file}`), "x");
    // The library and its link are there too.
    const completeCount = extraFiles + 2;

    const counts = await countEntriesDuring(copyPackage(destination, fetch), join(destination, "native/lib"));

    assertGreater(counts.length, 1);
    assertEquals(counts.filter((count) => count !== null && count !== completeCount), []);
  }));

const INVALID_LINKS = {
  "a symlink outside the package": [{ source: "native/lib/libq.so.5", target: "../../evil" }],
  "a symlink to an absolute path": [{ source: "/etc/passwd", target: "native/lib/x" }],
  "a malformed list of symlinks": 7,
};

for (const [name, links] of Object.entries(INVALID_LINKS)) {
  Deno.test(`copyPackage() rejects ${name} without leaving a partial copy`, () =>
    withTempDirectory(async (root) => {
      const { fetch, destination } = await createPackage(root, links);

      await assertRejects(() => copyPackage(destination, fetch), Error);

      assertEquals(await namesIn(dirname(destination)), []);
    }));
}

Deno.test("listPinnedPackages() has one package for each major version", () => {
  for (const platform of PLATFORMS) {
    assertEquals(listPinnedPackages(platform).map(({ major }) => major), [19, 18, 17, 16, 15]);
  }
});

Deno.test("listPinnedPackages() locks each package to an exact version and its integrity hash", () => {
  for (const platform of PLATFORMS) {
    for (const { specifier, version, lock } of listPinnedPackages(platform)) {
      const name = `@embedded-postgres/${platform}@${version}`;
      const { npm: lockedPackages } = JSON.parse(lock);

      assertEquals(specifier, `npm:${name}`);
      assertEquals(Object.keys(lockedPackages), [name]);
      assertMatch(lockedPackages[name].integrity, /^sha512-/);
    }
  }
});

Deno.test("listPinnedPackages() has nothing for an unsupported platform", () => {
  assertEquals(listPinnedPackages("plan9-mips"), []);
});

const ON_SUPPORTED_PLATFORM = { ignore: npmPlatform() === null };

Deno.test("embeddedMajors() lists the versions for this platform, newest first", ON_SUPPORTED_PLATFORM, () => {
  assertEquals(embeddedMajors(), [19, 18, 17, 16, 15]);
});

Deno.test(
  "provideEmbedded() lists the available versions if the wanted one is missing",
  ON_SUPPORTED_PLATFORM,
  async () => {
    await assertRejects(
      () => provideEmbedded({ major: 14, directory: "/nowhere", onProgress: () => {} }),
      EmbeddedError,
      "14 is not available. Available versions: 15, 16, 17, 18, 19",
    );
  },
);

/** Runs `provideEmbedded()` in a process that appears to be a compiled binary, with only `directory` in its PATH. */
async function stderrOfProvideInBinary(directory: string): Promise<string> {
  const script = `${imitateRuntime({ standalone: true })}
const { provideEmbedded } = await import("${import.meta.resolve("./provide.ts")}");
await provideEmbedded({ major: 17, directory: "${directory}", onProgress() {} });`;
  const command = new Deno.Command(Deno.execPath(), {
    args: ["eval", "--no-config", script],
    env: { PATH: directory },
  });
  const { stderr } = await command.output();
  return new TextDecoder().decode(stderr);
}

Deno.test("provideEmbedded() in a binary says what to install where there is neither deno nor npx", () =>
  withTempDirectory(async (emptyDirectory) => {
    const stderr = await stderrOfProvideInBinary(emptyDirectory);

    assertMatch(stderr, /Neither deno nor npx is in PATH: install one of them to download npm:/);
    assertEquals(await namesIn(emptyDirectory), []);
  }));
