/**
 * The source of the alert rules and the dashboard in `deploy`, and a Prometheus to try them on.
 *
 * @module
 */
export { ALERT_RULES, type AlertRule, selectorsOf } from "./alerts.ts";
export { DASHBOARD_ROWS, type DashboardPanel } from "./panels.ts";
export { hasPrometheus, outputOfScript } from "./programs.ts";
export { type QueriedSeries, startPrometheus, type TestPrometheus } from "./prometheus.ts";
