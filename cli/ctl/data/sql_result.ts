/**
 * Prints the result of an SQL statement in the session's output format.
 *
 * @module
 */
import type { CtlSession } from "../session.ts";

/** A result in the driver's raw mode: each value is the bytes of its text form. Only a query has columns. */
interface RawResult extends ReadonlyArray<readonly (Uint8Array | null)[]> {
  readonly command: string | null;
  readonly count: number | null;
  readonly columns?: readonly { readonly name: string }[] | null;
}

/** Prints a result. Values stay in PostgreSQL's text form, so that no number loses digits. */
export async function printSqlResult(session: CtlSession, result: RawResult): Promise<void> {
  const { command, count, columns } = result;
  if (!columns) return await session.print({ command, count }, [command, count].join(" ").trim());

  // Column names become JSON keys, so a repeated name gets its position as a suffix.
  const names = columns.map(({ name }, index) =>
    columns.findIndex((column) => column.name === name) < index ? `${name}_${index + 1}` : name
  );
  const decoder = new TextDecoder("utf-8", { ignoreBOM: true });
  const values = Array.from(result, (row) => row.map((value) => value && decoder.decode(value)));
  const rows = values.map((row) => Object.fromEntries(names.map((name, index) => [name, row[index]])));
  await session.printTable({ rows }, names, values.map((row) => row.map((value) => value ?? "")));
}
