// Draws charts with labeled axes, whose values can be read with a pointer or the arrow keys.
// The module needs no stylesheet, so a program's own page can import it too.

/** Colors that stand out on both light and dark backgrounds. */
export const COLORS = [
  '#2f7ed8',
  '#d9730d',
  '#1f9d6b',
  '#c2479b',
  '#8a6fe0',
  '#a08c00',
  '#d64545',
  '#1497ab',
  '#a5683f',
  '#808894',
];

const MARGIN = { top: 10, right: 14, bottom: 42 };
const CHARACTER_WIDTH = 7;
const [MINUTE, HOUR, DAY] = [60e3, 3600e3, 86_400e3];
const TIME_STEPS = [
  1e3,
  5e3,
  15e3,
  30e3,
  MINUTE,
  2 * MINUTE,
  5 * MINUTE,
  15 * MINUTE,
  30 * MINUTE,
  HOUR,
  3 * HOUR,
  6 * HOUR,
  DAY,
];
const compact = new Intl.NumberFormat('en', { notation: 'compact', maximumSignificantDigits: 4 });
const precise = new Intl.NumberFormat('en', { maximumFractionDigits: 3 });

/**
 * @typedef {object} Chart
 * @property {string} title The accessible name.
 * @property {'line' | 'step' | 'bar'} kind
 * @property {{ name: string, points: [x: number, y: number | null, text?: string][] }[]} series Sorted by x. A null
 *   leaves a gap, and a text is the exact form of y.
 * @property {{ label: string, isTime?: boolean, names?: string[], until?: number }} x
 *   Times are in milliseconds. With `names`, each x is an index into them. Steps continue to `until`.
 * @property {{ label: string, format?: (value: number) => string }} y
 * @property {number} [height]
 * @property {boolean} [hasLegend] The default is whether there are several series.
 */

/** @param {Chart} spec */
export function chart(spec) {
  const { series, height = 220, hasLegend = series.length > 1 } = spec;
  const box = document.createElement('div');
  const svg = add(box, 'svg', { role: 'img', 'aria-label': spec.title, tabindex: 0, height, width: '100%' });
  Object.assign(svg.style, { display: 'block', fontSize: '12px', fill: 'currentColor' });
  const tip = box.appendChild(document.createElement('output'));
  box.style.position = 'relative';
  Object.assign(tip.style, {
    position: 'absolute',
    top: '0',
    maxWidth: '60%',
    padding: '4px 8px',
    border: '1px solid #8888',
    borderRadius: '6px',
    background: 'Canvas',
    color: 'CanvasText',
    fontSize: '13px',
    whiteSpace: 'pre-line',
    pointerEvents: 'none',
  });
  tip.hidden = true;
  if (hasLegend) box.append(legend(series.map(({ name }) => name)));
  const xs = [...new Set(series.flatMap(({ points }) => points.map(([x]) => x)))].sort((a, b) => a - b);
  let [toPixel, selected, cursor] = [(/** @type {number} */ x) => x, -1, add(svg, 'line', {})];

  /** @param {number} at The index of the x value to show, or -1. */
  const select = (at) => {
    selected = at;
    tip.hidden = !(at in xs);
    const pixel = tip.hidden ? -10 : toPixel(xs[at]);
    set(cursor, { x1: pixel, x2: pixel });
    if (tip.hidden) return;
    tip.textContent = describe(spec, xs[at]);
    const isLeft = pixel < svg.clientWidth / 2;
    Object.assign(tip.style, {
      left: isLeft ? `${pixel + 10}px` : '',
      right: isLeft ? '' : `${svg.clientWidth - pixel + 10}px`,
    });
  };
  new ResizeObserver(() => {
    if (!svg.clientWidth) return;
    toPixel = draw(svg, spec, xs, svg.clientWidth, height);
    cursor = add(svg, 'line', { y1: MARGIN.top, y2: height - MARGIN.bottom, stroke: 'currentColor', opacity: 0.5 });
    select(selected);
  }).observe(box);
  svg.addEventListener('pointermove', ({ clientX }) => {
    const distances = xs.map((x) => Math.abs(toPixel(x) - clientX + svg.getBoundingClientRect().left));
    select(distances.indexOf(extent(distances)[0]));
  });
  svg.addEventListener('keydown', (event) => {
    const next = { ArrowLeft: selected - 1, ArrowRight: selected + 1, Home: 0, End: xs.length - 1 }[event.key];
    if (next === undefined) return;
    event.preventDefault();
    select(Math.max(0, Math.min(next, xs.length - 1)));
  });
  svg.addEventListener('focus', () => select(selected < 0 ? xs.length - 1 : selected));
  svg.addEventListener('blur', () => select(-1));
  // A change of the layout can move the chart away from a resting pointer while the keyboard is in use.
  svg.addEventListener('pointerleave', () => svg.matches(':focus-visible') || select(-1));
  return box;
}

/** @param {string[]} names The names that belong to the first colors. */
export function legend(names) {
  const list = document.createElement('div');
  Object.assign(list.style, { display: 'flex', flexWrap: 'wrap', gap: '0 1em', fontSize: '13px' });
  for (const [at, name] of names.entries()) {
    const item = list.appendChild(document.createElement('div'));
    const swatch = add(item, 'svg', { width: 15, height: 10, 'aria-hidden': 'true' });
    add(swatch, 'circle', { cx: 5, cy: 5, r: 5, fill: COLORS[at % COLORS.length] });
    item.append(name);
  }
  return list;
}

/**
 * Draws the axes and the series, and returns the position of an x value.
 * @param {SVGSVGElement} svg @param {Chart} spec @param {number[]} xs @param {number} width @param {number} height
 */
function draw(svg, { kind, series, x, y }, xs, width, height) {
  svg.replaceChildren();
  const [lowest, highest] = extent([0, ...series.flatMap(({ points }) => points.map(([, value]) => value ?? 0))]);
  const step = roundStep((highest - lowest || 1) / 4);
  const [bottom, top] = [Math.floor(lowest / step) * step, Math.ceil((highest || +!lowest) / step) * step];
  const levels = multiples(step, bottom, top);
  const left = 30 + CHARACTER_WIDTH * extent(levels.map((level) => compact.format(level).length))[1];
  const [right, floor] = [width - MARGIN.right, height - MARGIN.bottom];
  const gap = xs.length > 1 ? extent(xs.slice(1).map((value, at) => value - xs[at]))[0] : 1;
  const padding = kind === 'bar' ? gap / 2 : 0;
  const [from, to] = [(xs[0] ?? 0) - padding, Math.max(xs.at(-1) ?? 0, x.until ?? -Infinity) + padding];
  const toX = (/** @type {number} */ value) => left + (right - left) * (to > from ? (value - from) / (to - from) : 0.5);
  const toY = (/** @type {number} */ value) => floor - ((floor - MARGIN.top) * (value - bottom)) / (top - bottom);

  for (const level of levels) {
    add(svg, 'line', {
      x1: left,
      x2: right,
      y1: toY(level),
      y2: toY(level),
      stroke: 'currentColor',
      opacity: level ? 0.12 : 0.5,
    });
    add(svg, 'text', { x: left - 6, y: toY(level) + 4, 'text-anchor': 'end' }).textContent = compact.format(level);
  }
  for (const [value, label] of ticks(x, from, to, right - left)) {
    const half = (label.length * CHARACTER_WIDTH) / 2;
    add(svg, 'line', {
      x1: toX(value),
      x2: toX(value),
      y1: floor,
      y2: floor + 4,
      stroke: 'currentColor',
      opacity: 0.5,
    });
    add(svg, 'text', { x: Math.min(toX(value), width - half), y: floor + 17, 'text-anchor': 'middle' }).textContent =
      label;
  }
  const title = { 'text-anchor': 'middle', 'font-weight': 600 };
  add(svg, 'text', { ...title, x: (left + right) / 2, y: height - 5 }).textContent = x.label;
  add(svg, 'text', { ...title, transform: `translate(12 ${(MARGIN.top + floor) / 2}) rotate(-90)` }).textContent =
    y.label;

  for (const [at, { points }] of series.entries()) {
    const color = COLORS[at % COLORS.length];
    if (kind === 'bar') {
      const slot = Math.min(0.8 * (toX(from + gap) - left), 80 * series.length) / series.length;
      for (const [position, value] of points) {
        const [start, end] = extent([toY(0), toY(value ?? 0)]);
        const place = { x: toX(position) + slot * (at - series.length / 2), y: start, height: end - start };
        add(svg, 'rect', { ...place, width: Math.max(slot, 1), fill: color });
      }
      continue;
    }
    const moves = points.map(([position, value], index) => {
      const continues = index > 0 && points[index - 1][1] !== null;
      const across = kind === 'step' && continues ? `H${toX(position)}` : '';
      if (value === null) return across;
      if (!continues && (points[index + 1]?.[1] ?? null) === null)
        add(svg, 'circle', { cx: toX(position), cy: toY(value), r: 3, fill: color });
      if (!continues) return `M${toX(position)},${toY(value)}`;
      return kind === 'step' ? `${across}V${toY(value)}` : `L${toX(position)},${toY(value)}`;
    });
    if (kind === 'step' && points.length && points.at(-1)?.[1] !== null) moves.push(`H${right}`);
    const stroke = { stroke: color, 'stroke-width': 2, 'stroke-linecap': 'round', 'stroke-linejoin': 'round' };
    add(svg, 'path', { d: moves.join(''), fill: 'none', ...stroke });
  }
  return toX;
}

/**
 * As many labeled positions on the x axis as fit.
 * @param {Chart['x']} axis @param {number} from @param {number} to @param {number} width
 * @returns {[number, string][]}
 */
function ticks({ isTime, names }, from, to, width) {
  if (names) {
    const labels = names.map((name) => (name.length > 14 ? `${name.slice(0, 13)}…` : name));
    const needed = CHARACTER_WIDTH * extent(labels.map((label) => label.length))[1] + 12;
    const every = Math.ceil((needed * labels.length) / width);
    return [...labels.entries()].filter(([at]) => at % every === 0);
  }
  const least = (to - from || 1) / Math.max(2, Math.floor(width / 90));
  if (!isTime) return multiples(roundStep(least), from, to).map((value) => [value, compact.format(value)]);
  if (least > 15 * DAY) return monthTicks(least, from, to);
  const step = TIME_STEPS.find((step) => step >= least) ?? DAY * Math.ceil(least / DAY);
  const offset = new Date(from).getTimezoneOffset() * MINUTE;
  return multiples(step, from - offset, to - offset).map((local) => {
    const [date, time = ''] = new Date(local + offset).toLocaleString('sv').split(' ');
    return [local + offset, local % DAY === 0 ? date : time.slice(0, step < MINUTE ? 8 : 5)];
  });
}

/**
 * The beginnings of months or years that are at least about `least` apart.
 * @param {number} least @param {number} from @param {number} to
 * @returns {[number, string][]}
 */
function monthTicks(least, from, to) {
  const step = [1, 2, 3, 6].find((months) => months * 31 * DAY >= least) ?? 12 * Math.ceil(least / (366 * DAY));
  const [first, last] = [new Date(from - 1), new Date(to)].map((date) => 12 * date.getFullYear() + date.getMonth());
  return multiples(step, first + 1, last).map((month) => {
    const date = new Date(Math.floor(month / 12), month % 12);
    return [date.getTime(), date.toLocaleString('sv').slice(0, step < 12 ? 7 : 4)];
  });
}

/** The values at one position, as text. @param {Chart} spec @param {number} position */
function describe({ kind, series, x, y }, position) {
  const format = y.format ?? precise.format;
  const lines = series.map(({ name, points }) => {
    const [, value, text] = points.findLast(([at]) => (kind === 'step' ? at <= position : at === position)) ?? [];
    return `${name}: ${value === null || value === undefined ? 'none' : (text ?? format(value))}`;
  });
  const heading = x.isTime
    ? new Date(position).toLocaleString('sv')
    : (x.names?.[position] ?? `${x.label}: ${precise.format(position)}`);
  return [heading, ...lines].join('\n');
}

/** The smallest of 1, 2 or 5 times a power of ten that is at least `least`. @param {number} least */
function roundStep(least) {
  const power = 10 ** Math.floor(Math.log10(least));
  return power * ([1, 2, 5].find((factor) => factor * power >= least) ?? 10);
}

/** @param {number} step @param {number} from @param {number} to */
function multiples(step, from, to) {
  const [first, last] = [Math.ceil(from / step - 1e-9), Math.floor(to / step + 1e-9)];
  return Array.from({ length: Math.min(last - first + 1, 100) }, (_, at) => (first + at) * step + 0);
}

/** The least and the greatest value. @param {number[]} values */
function extent(values) {
  return values.reduce(([low, high], value) => [Math.min(low, value), Math.max(high, value)], [Infinity, -Infinity]);
}

/**
 * @template {keyof SVGElementTagNameMap} Tag
 * @param {Element} parent @param {Tag} tag @param {Record<string, string | number>} attributes
 */
function add(parent, tag, attributes) {
  const element = parent.appendChild(document.createElementNS('http://www.w3.org/2000/svg', tag));
  set(element, attributes);
  return element;
}

/** @param {Element} element @param {Record<string, string | number>} attributes */
function set(element, attributes) {
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, String(value));
}
