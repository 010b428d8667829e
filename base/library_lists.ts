/**
 * Reads and extends PostgreSQL's lists of libraries, such as `shared_preload_libraries`.
 *
 * @module
 */

/** The names in a list such as `shared_preload_libraries`. As in PostgreSQL, a comma in quotes separates nothing. */
export function splitLibraries(list = ""): string[] {
  const names: string[] = [];
  for (const [item, quoted] of list.matchAll(/\s*"([^"]*)"|[^,]+/g)) {
    if (quoted !== undefined) names.push(quoted);
    else if (item.trim() !== "") names.push(item.trim());
  }
  return names;
}

/** Adds missing libraries to a value of `shared_preload_libraries`. Citus refuses to start unless it comes first. */
export function withLibraries(value: string, wanted: readonly string[]): string {
  // Compare names without their directory and extension.
  const existing = splitLibraries(value).map((path) => path.replaceAll(/^.*\/|\.so$/g, ""));

  let result = value;
  for (const library of wanted) {
    if (existing.includes(library)) continue;
    if (result.trim() === "") result = library;
    else if (library === "citus") result = `${library},${result}`;
    else result = `${result},${library}`;
  }
  return result;
}
