/**
 * Formats a URL query string.
 *
 * @param fields The parameters. Null values are omitted.
 * @returns The query with its question mark, or an empty string.
 */
export function formatQuery(
  fields: Readonly<Record<string, string | null>>,
): string {
  const given = Object.entries(fields).flatMap(([name, text]) =>
    text === null ? [] : [[name, text]]
  );
  return given.length === 0 ? "" : `?${new URLSearchParams(given)}`;
}
