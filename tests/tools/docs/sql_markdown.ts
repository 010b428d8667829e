import { SQL_FUNCTIONS, SQL_VIEWS, type SqlField, type SqlFunction, type SqlTopic } from "../../../pg/sql/mod.ts";

function cell(text: string): string {
  return text.replaceAll("|", "\\|");
}

function fieldText({ name, type, default: fallback }: SqlField): string {
  return `${name} ${type}${fallback === undefined ? "" : ` = ${fallback}`}`;
}

function returnsText({ returns }: SqlFunction): string {
  switch (returns.kind) {
    case "value":
      return `\`${returns.type}\``;
    case "rows":
      return `rows: \`${returns.columns.map(fieldText).join(", ")}\``;
    case "nothing":
      return "`void`";
  }
}

/** Writes a Markdown table, without alignment. */
function table(head: readonly string[], rows: readonly (readonly string[])[]): string {
  const line = (cells: readonly string[]): string => `| ${cells.map(cell).join(" | ")} |`;
  return [line(head), line(head.map(() => "---")), ...rows.map(line)].join("\n");
}

/** Generates the Markdown reference of all functions and views for `docs/reference/sql.md`. */
export function referenceMarkdown(): string {
  const topics = [...new Set<SqlTopic>(SQL_FUNCTIONS.map(({ topic }) => topic))];
  const functions = topics.map((topic) => {
    const rows = SQL_FUNCTIONS.filter((row) => row.topic === topic).map((
      row,
    ) => [`\`${row.name}(${row.arguments.map(fieldText).join(", ")})\``, returnsText(row), row.access, row.doc]);
    const head = ["Function", "Returns", "Access", "Description"];
    return `## ${topic}\n\n${table(head, rows)}`;
  });
  const views = table(
    ["View", "Columns", "Description"],
    SQL_VIEWS.map((
      { schema, name, columns, doc },
    ) => [`\`${schema}.${name}\``, `\`${columns.map(fieldText).join(", ")}\``, doc]),
  );
  return [...functions, `## Views\n\n${views}`].join("\n\n");
}
