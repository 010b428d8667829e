import { assertEquals, assertMatch, assertRejects } from "@std/assert";
import { messageOf } from "../../../base/mod.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { readConfigFileIfExists, readPasswordFile, readSecretFile } from "./secret_file.ts";

const assertWording = wordingOf(import.meta.url);

async function withDirectory(run: (directory: string) => Promise<void>): Promise<void> {
  const directory = await Deno.makeTempDir();
  try {
    await run(directory);
  } finally {
    await Deno.remove(directory, { recursive: true });
  }
}

/** Asserts that `read` rejects the file, and returns the message without the temporary path. */
async function rejectionOf(read: (path: string) => Promise<string>, path: string): Promise<string> {
  return messageOf(await assertRejects(() => read(path))).replaceAll(path, "FILE");
}

const SECRET = "0123456789abcdef";

/** A file, and the secret that is read from it; null if the file is rejected. */
const CONTENTS: readonly (readonly [content: string, mode: number, outcome: string | null])[] = [
  [SECRET, 0o600, SECRET],
  [`\n  ${SECRET} \r\n`, 0o400, SECRET],
  ["x".repeat(4096), 0o600, "x".repeat(4096)],
  ["x".repeat(4097), 0o600, null],
  ["", 0o600, null],
  [" \n ", 0o600, null],
  ["0123456789abcde \n\n", 0o600, null],
  [SECRET, 0o640, null],
  [SECRET, 0o604, null],
  [SECRET, 0o620, null],
];

Deno.test({
  name: "readSecretFile() trims a valid secret, and rejects one of the wrong length or with open permissions",
  ignore: Deno.build.os === "windows",
  fn: (t) =>
    withDirectory(async (directory) => {
      for (const [index, [content, mode, outcome]] of CONTENTS.entries()) {
        const path = `${directory}/${index}`;
        await Deno.writeTextFile(path, content);
        await Deno.chmod(path, mode);
        if (outcome === null) await assertWording(t, await rejectionOf(readSecretFile, path));
        else assertEquals(await readSecretFile(path), outcome, `row ${index}`);
      }
    }),
});

Deno.test("readSecretFile() rejects a directory and a missing file", (t) =>
  withDirectory(async (directory) => {
    await Deno.mkdir(`${directory}/d`, { mode: 0o700 });

    await assertWording(t, await rejectionOf(readSecretFile, `${directory}/d`));
    assertMatch(
      await rejectionOf(readSecretFile, `${directory}/missing`),
      /^Could not read secret file FILE: No such file/,
    );
  }));

Deno.test("readConfigFileIfExists() returns null for a missing file, and throws for an unreadable one", () =>
  withDirectory(async (directory) => {
    await Deno.writeTextFile(`${directory}/f`, "text");
    assertEquals(await readConfigFileIfExists(`${directory}/f`), "text");
    assertEquals(await readConfigFileIfExists(`${directory}/none`), null);

    const failed = await readConfigFileIfExists(directory).then(() => false, () => true);
    assertEquals(failed, true);
  }));

Deno.test("readPasswordFile() reads a single line verbatim, and rejects a file that others can read", (t) =>
  withDirectory(async (directory) => {
    const path = `${directory}/password`;
    const cases: readonly (readonly [content: string, mode: number, outcome: string | null])[] = [
      ["pw\n", 0o600, "pw"],
      [" p w \r\n", 0o600, " p w "],
      ["\n", 0o600, null],
      ["a\nb\n", 0o600, null],
      ["pw", 0o644, null],
    ];

    for (const [content, mode, outcome] of cases) {
      await Deno.writeTextFile(path, content);
      await Deno.chmod(path, mode);
      if (outcome === null) await assertWording(t, await rejectionOf(readPasswordFile, path));
      else assertEquals(await readPasswordFile(path), outcome);
    }
  }));
