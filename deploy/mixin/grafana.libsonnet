// Parts of Grafana dashboards.
{
  local datasource = { type: 'prometheus', uid: '${datasource}' },
  // Grafana's grid has 24 columns, and a screen of 1080 pixels about 23 rows.
  local columns = 24,
  local height = 7,
  // The most series of a query at one time. A node can have hundreds of workloads.
  local maxSeries = 10,

  target(expr, legend):: { datasource: datasource, expr: expr, legendFormat: legend },
  // A query of the present, which has no value once its series have ended.
  now(expr, legend=''):: self.target(expr, legend) { instant: true, range: false },

  // A query of a graph: the highest series, without those that are 0 or NaN. `legend` has the labels that name one. At times
  // without any, the graph has the series `none`, from the query `zero`: so only a store without data shows no data.
  highest(expr, legend, zero, suffix='')::
    self.target(
      'topk(%d, (%s) > 0)\n  or on () label_replace(%s, "%s", "none", "", "")' % [maxSeries, expr, zero, legend[0]],
      std.join(' ', ['{{%s}}' % label for label in legend] + (if suffix == '' then [] else [suffix])),
    ),

  local panel(kind, title, unit, targets, description) = {
    type: kind,
    title: title,
    description: description,
    datasource: datasource,
    fieldConfig: { defaults: { unit: unit, min: 0 }, overrides: [] },
    targets: std.mapWithIndex(function(i, t) t { refId: std.char(65 + i) }, targets),
    width:: 6,
  },
  graph(title, unit, targets, description=''):: panel('timeseries', title, unit, targets, description) {
    options: { legend: { displayMode: 'list', placement: 'bottom' }, tooltip: { mode: 'multi', sort: 'desc' } },
  },
  // Numbers of events, with a bar for each step. Its queries must have the range $__interval.
  bars(title, targets, description=''):: self.graph(title, 'short', targets, description) {
    interval: '1m',
    fieldConfig+: { defaults+: { decimals: 0, custom: { drawStyle: 'bars', barAlignment: -1, fillOpacity: 80, stacking: { mode: 'normal' } } } },
    options+: { legend+: { calcs: ['sum'] } },
  },
  stat(title, unit, targets, description=''):: panel('stat', title, unit, targets, description) {
    options: { reduceOptions: { calcs: ['lastNotNull'] }, colorMode: 'none', graphMode: 'none' },
  },
  // A number that is green at 0, and else has a colour. Without data it has that colour too, and the text `unknown`.
  alarm(title, expr, color, unknown, description=''):: self.stat(title, 'short', [self.now(expr)], description) {
    width:: 3,
    fieldConfig+: { defaults+: {
      decimals: 0,
      thresholds: { mode: 'absolute', steps: [{ color: 'green', value: null }, { color: color, value: 0.5 }] },
      mappings: [{ type: 'special', options: { match: 'null', result: { text: unknown, color: color } } }],
    } },
    options+: { colorMode: 'background' },
  },
  // The labels of each series, and its value, which is a time in milliseconds, in the column `since`.
  since(title, expr, labels, empty, description=''):: panel('table', title, 'none', [self.now(expr) { format: 'table' }], description) {
    width:: 12,
    fieldConfig: {
      defaults: { noValue: empty },
      overrides: [{ matcher: { id: 'byName', options: 'since' }, properties: [{ id: 'unit', value: 'dateTimeAsLocalNoDateIfToday' }] }],
    },
    options: { sortBy: [{ displayName: labels[0] }] },
    transformations: [{
      id: 'organize',
      options: {
        excludeByName: { Time: true },
        indexByName: { [labels[i]]: i for i in std.range(0, std.length(labels) - 1) } + { Value: std.length(labels) },
        renameByName: { Value: 'since' },
      },
    }],
  },

  // Selects values of a label. Series without the label are selected too if `all` is `.*`.
  variable(name, query, all=null):: {
    name: name,
    type: 'query',
    datasource: datasource,
    query: query,
    refresh: 2,
    multi: true,
    includeAll: true,
    [if all != null then 'allValue']: all,
  },

  // `layout` has the panels so far, and the place after the last one.
  local addPanel(layout, panel) =
    local fits = layout.x + panel.width <= columns;
    local x = if fits then layout.x else 0;
    local y = if fits then layout.y else layout.y + height;
    { x: x + panel.width, y: y, panels: layout.panels + [panel { gridPos: { x: x, y: y, w: panel.width, h: height } }] },
  local addRow(layout, row) =
    local heading = { type: 'row', title: row.title, collapsed: false, gridPos: { x: 0, y: layout.y, w: columns, h: 1 }, panels: [] };
    local filled = std.foldl(addPanel, row.panels, { x: 0, y: layout.y + 1, panels: layout.panels + [heading] });
    filled { y+: height },

  // Each row has a title and panels.
  dashboard(uid, title, refresh, variables, rows):: {
    uid: uid,
    title: title,
    tags: ['warren'],
    schemaVersion: 39,
    editable: true,
    refresh: refresh,
    time: { from: 'now-1h', to: 'now' },
    templating: { list: [{ name: 'datasource', type: 'datasource', query: 'prometheus' }] + variables },
    panels: std.mapWithIndex(function(i, p) p { id: i + 1 }, std.foldl(addRow, rows, { y: 0, panels: [] }).panels),
  },
}
