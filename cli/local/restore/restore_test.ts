import { assertStringIncludes } from "@std/assert";
import { previewText } from "./restore.ts";

Deno.test("the pg_dump hint uses the names that are known and safe to paste", () => {
  const hint = (table: string | null, database: string | null): string =>
    previewText({ text: "", socketDir: "/run", port: 3, superuser: "postgres", table, database });

  assertStringIncludes(hint("public.orders", "shop"), "-t public.orders shop");
  assertStringIncludes(hint(null, null), "-t TABLE DATABASE");
  // The table is quoted for the shell. The database is left out, because pg_dump would read it as a connection string.
  assertStringIncludes(hint('public."$(id)"', "host=other"), `-t 'public."$(id)"' DATABASE`);
});
