import { assertEquals, assertMatch, assertRejects, assertStringIncludes } from "@std/assert";
import { messageOf } from "../../../base/mod.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { readConfigFileIfExists, readPasswordFile, readSecretFile } from "./secret_file.ts";

/** Compares a whole text with its snapshot in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

/** A secret needs at least 16 characters. */
const SHORTEST_SECRET = "0123456789abcdef";
const MAX_SECRET_BYTES = 4096;

/** A temporary path, which is removed on disposal. */
interface TempPath extends AsyncDisposable {
  readonly path: string;
}

async function tempFile(content: string, { mode = 0o600 } = {}): Promise<TempPath> {
  const path = await Deno.makeTempFile();
  await Deno.writeTextFile(path, content);
  await Deno.chmod(path, mode);
  return { path, [Symbol.asyncDispose]: () => Deno.remove(path) };
}

async function tempDirectory(): Promise<TempPath> {
  const path = await Deno.makeTempDir();
  return { path, [Symbol.asyncDispose]: () => Deno.remove(path) };
}

/** Asserts that `read` rejects the file, and returns the message with FILE for its path. */
async function rejectionOf(read: (path: string) => Promise<string>, path: string): Promise<string> {
  return messageOf(await assertRejects(() => read(path))).replaceAll(path, "FILE");
}

Deno.test("readSecretFile() accepts secrets of the minimum and maximum length", async () => {
  for (const secret of [SHORTEST_SECRET, "x".repeat(MAX_SECRET_BYTES)]) {
    await using file = await tempFile(secret);

    assertEquals(await readSecretFile(file.path), secret);
  }
});

Deno.test("readSecretFile() trims the secret", async () => {
  await using file = await tempFile(`\n  ${SHORTEST_SECRET} \r\n`);

  assertEquals(await readSecretFile(file.path), SHORTEST_SECRET);
});

Deno.test("readSecretFile() accepts a read-only file", async () => {
  await using file = await tempFile(SHORTEST_SECRET, { mode: 0o400 });

  assertEquals(await readSecretFile(file.path), SHORTEST_SECRET);
});

const INVALID_SECRET_FILES = [
  { flaw: "is one byte too large", content: "x".repeat(MAX_SECRET_BYTES + 1), says: "larger than 4096 bytes" },
  { flaw: "is empty", content: "", says: "is empty" },
  { flaw: "has only white space", content: " \n ", says: "is empty" },
  {
    flaw: "is one character too short once it is trimmed",
    content: "0123456789abcde \n\n",
    says: "shorter than 16 characters",
  },
  { flaw: "its group can read", mode: 0o640, says: "has mode 640" },
  { flaw: "its group can write", mode: 0o620, says: "has mode 620" },
  { flaw: "others can read", mode: 0o604, says: "has mode 604" },
];

for (const { flaw, content = SHORTEST_SECRET, mode = 0o600, says } of INVALID_SECRET_FILES) {
  Deno.test(`readSecretFile() rejects a file that ${flaw}`, { ignore: Deno.build.os === "windows" }, async (t) => {
    await using file = await tempFile(content, { mode });

    const message = await rejectionOf(readSecretFile, file.path);

    assertStringIncludes(message, says);
    await assertWording(t, message);
  });
}

Deno.test("readSecretFile() rejects a directory", async (t) => {
  await using directory = await tempDirectory();

  const message = await rejectionOf(readSecretFile, directory.path);

  assertStringIncludes(message, "is not a regular file");
  await assertWording(t, message);
});

Deno.test("readSecretFile() rejects a missing file", async () => {
  await using directory = await tempDirectory();

  const message = await rejectionOf(readSecretFile, `${directory.path}/missing`);

  assertMatch(message, /^Could not read secret file FILE: No such file/);
});

Deno.test("readConfigFileIfExists() returns a file's text", async () => {
  await using file = await tempFile("text");

  assertEquals(await readConfigFileIfExists(file.path), "text");
});

Deno.test("readConfigFileIfExists() returns null for a missing file", async () => {
  await using directory = await tempDirectory();

  assertEquals(await readConfigFileIfExists(`${directory.path}/none`), null);
});

Deno.test("readConfigFileIfExists() rejects a path that exists but cannot be read", async () => {
  await using directory = await tempDirectory();

  await assertRejects(() => readConfigFileIfExists(directory.path));
});

Deno.test("readPasswordFile() removes only the line ending", async () => {
  await using plain = await tempFile("pw\n");
  await using spaced = await tempFile(" p w \r\n");

  assertEquals(await readPasswordFile(plain.path), "pw");
  assertEquals(await readPasswordFile(spaced.path), " p w ");
});

const INVALID_PASSWORD_FILES = [
  { flaw: "has only an empty line", content: "\n", says: "is empty" },
  { flaw: "has two lines", content: "a\nb\n", says: "has more than one line" },
  { flaw: "others can read", content: "pw", mode: 0o644, says: "has mode 644" },
];

for (const { flaw, content, mode = 0o600, says } of INVALID_PASSWORD_FILES) {
  Deno.test(`readPasswordFile() rejects a file that ${flaw}`, async (t) => {
    await using file = await tempFile(content, { mode });

    const message = await rejectionOf(readPasswordFile, file.path);

    assertStringIncludes(message, says);
    await assertWording(t, message);
  });
}
