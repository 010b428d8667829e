import { DASHBOARD_ROWS, type DashboardPanel } from "./panels.ts";

const GRID_COLUMNS = 24;
const DATASOURCE = { type: "prometheus", uid: "${datasource}" };
const LAST_VALUE = { calcs: ["lastNotNull"], fields: "", values: false };

function lookOf(panel: DashboardPanel): { type: string; defaults: object; options: object } {
  switch (panel.kind) {
    case "graph":
      return {
        type: "timeseries",
        defaults: { unit: panel.unit, min: 0, custom: { fillOpacity: 10 } },
        options: { tooltip: { mode: "multi" } },
      };
    case "name":
      return {
        type: "stat",
        defaults: { noValue: "none" },
        options: { reduceOptions: LAST_VALUE, textMode: "name", colorMode: "none" },
      };
    case "number": {
      const [low, high] = panel.colors;
      const steps = [{ value: null, color: low }, { value: 1, color: high }];
      return {
        type: "stat",
        defaults: { unit: panel.unit, thresholds: { mode: "absolute", steps } },
        options: { reduceOptions: LAST_VALUE, graphMode: "none" },
      };
    }
    case "states": {
      const options = Object.fromEntries(panel.states.map(([text, color], index) => [index, { text, color, index }]));
      return {
        type: "state-timeline",
        defaults: { color: { mode: "fixed" }, mappings: [{ type: "value", options }] },
        options: { mergeValues: true, legend: { showLegend: false } },
      };
    }
  }
}

function layOutPanels(): object[] {
  const placed: object[] = [];
  const next = { x: 0, y: 0 };
  function place(w: number, h: number, panel: object): void {
    placed.push({ id: placed.length + 1, ...panel, gridPos: { ...next, w, h } });
    next.x = (next.x + w) % GRID_COLUMNS;
    if (next.x === 0) next.y += h;
  }
  for (const [title, panels] of Object.entries(DASHBOARD_ROWS)) {
    if (next.x !== 0) {
      throw new Error(`Fill the line of panels before ${title}`);
    }
    place(GRID_COLUMNS, 1, { type: "row", title, collapsed: false, panels: [] });
    for (const panel of panels) {
      const { type, defaults, options } = lookOf(panel);
      // With a range, a stat would show former primaries next to the current one.
      const instant = type === "stat";
      const legendFormat = "legend" in panel ? panel.legend : panel.title;
      place(instant ? 4 : 8, instant ? 4 : 7, {
        type,
        title: panel.title,
        datasource: DATASOURCE,
        targets: [{ refId: "A", expr: panel.expr, legendFormat, instant, range: !instant }],
        fieldConfig: { defaults, overrides: [] },
        options,
      });
    }
  }
  return placed;
}

/** Renders the dashboard in Grafana's JSON model. */
export function dashboardJson(): string {
  const variables = [
    { name: "datasource", label: "Data source", type: "datasource", query: "prometheus" },
    {
      name: "job",
      label: "Cluster",
      type: "query",
      datasource: DATASOURCE,
      query: "label_values(pgraft_node_info, job)",
      refresh: 2,
      sort: 1,
    },
  ];
  const dashboard = {
    uid: "pgraft",
    title: "pgraft",
    tags: ["pgraft", "postgresql"],
    schemaVersion: 39,
    graphTooltip: 1,
    refresh: "5s",
    time: { from: "now-30m", to: "now" },
    templating: { list: variables },
    panels: layOutPanels(),
  };
  return JSON.stringify(dashboard, null, 2);
}
