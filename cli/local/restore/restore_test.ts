// A preview restores a backup into a temporary instance. `previewText()` suggests a pg_dump command to paste for it.

import { assertStringIncludes } from "@std/assert";
import { previewText } from "./restore.ts";

const PREVIEW = { text: "", socketDir: "/run", port: 5432, superuser: "postgres", table: null, database: null };

Deno.test("previewText() names the table and the database if they are known", () => {
  const text = previewText({ ...PREVIEW, table: "public.orders", database: "shop" });

  assertStringIncludes(text, "-t public.orders shop");
});

Deno.test("previewText() has placeholders for an unknown table and database", () => {
  assertStringIncludes(previewText(PREVIEW), "-t TABLE DATABASE");
});

Deno.test("previewText() quotes the table for the shell", () => {
  const text = previewText({ ...PREVIEW, table: 'public."$(id)"' });

  assertStringIncludes(text, `-t 'public."$(id)"' DATABASE`);
});

Deno.test("previewText() leaves out a database name that pg_dump would read as a connection string", () => {
  const text = previewText({ ...PREVIEW, database: "host=other" });

  assertStringIncludes(text, "-t TABLE DATABASE");
});
