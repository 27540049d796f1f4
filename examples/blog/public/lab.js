// Charts the lab's measurements. Polls the state once a second and redraws everything.
const byId = id => document.getElementById(id);
const round = rate => (rate < 10 ? rate.toFixed(1).replace('.0', '') : Math.round(rate).toLocaleString('en-US'));
const colorOf = index => `var(--s${index % 5})`;
/** Per-second rates are noisy, so the displayed rates are averaged over this many samples. */
const RECENT_SAMPLES = 5;
const WIDTH = 600;

let isPolling = false;

async function fetchAndDraw(path, init) {
  const response = await fetch(path, init);
  if (response.ok) draw(await response.json());
}

function mean(samples, select) {
  const recent = samples.slice(-RECENT_SAMPLES);
  return recent.reduce((sum, sample) => sum + select(sample), 0) / Math.max(1, recent.length);
}

function draw(state) {
  const { samples, members, visitors, times, p50Ms, notes, busy } = state;
  const ids = members.map(({ id }) => id).sort((a, b) => a.localeCompare(b, 'en', { numeric: true }));
  const servers = ids.map((id, i) => {
    const member = members.find(each => each.id === id);
    return { ...member, color: colorOf(i), reads: mean(samples, sample => sample.reads[id] ?? 0) };
  });
  const writes = mean(samples, sample => sample.writes);
  const total = servers.reduce((sum, { reads }) => sum + reads, 0);
  const shared = mean(samples, sample => sample.sharedReads);
  byId('now').textContent =
    `${visitors} readers · ${round(total)} reads and ${round(writes)} writes a second · ${round(shared)} more reads share an answer · a page takes ${round(p50Ms)} ms`;
  byId('times').textContent = `${times} × the readers`;
  if (document.activeElement !== byId('crowd')) byId('crowd').value = Math.log2(times);
  for (const button of document.querySelectorAll('[data-do]')) button.disabled = busy !== null;
  for (const box of document.querySelectorAll('[data-switch]')) box.checked = state[box.dataset.switch];
  drawServers(servers, writes);
  drawReads(samples, ids);
  drawWrites(samples);
  byId('notes').replaceChildren(
    ...notes.slice(-3).map(({ atMs, text }) => {
      const line = document.createElement('li');
      line.textContent = `${new Date(atMs).toLocaleTimeString('en-GB')}  ${text}`;
      return line;
    }),
  );
  const stale = samples.reduce((sum, sample) => sum + sample.stale, 0);
  byId('stale').textContent = stale;
  byId('stale').className = stale > 0 ? 'some' : '';
  drawAnswers(servers, writes, total, stale, state);
}

function drawServers(servers, writes) {
  const max = Math.max(1, ...servers.map(({ reads }) => reads));
  byId('servers').replaceChildren(
    ...servers.map(({ id, role, state, color, reads }) => {
      const isPrimary = role === 'primary';
      const column = document.createElement('div');
      column.className = state === 'running' ? 'server' : 'server away';
      column.style.setProperty('--color', color);
      const part = (tag, className, text) => {
        const element = document.createElement(tag);
        element.className = className;
        element.textContent = text;
        return element;
      };
      const bar = part('i', '', '');
      bar.style.height = `${(reads / max) * 84}px`;
      const name = part('div', 'name', '');
      name.append(part('b', '', id), part('small', '', ` ${state !== 'running' ? state : role}`));
      column.append(part('b', '', round(reads)), part('small', '', 'reads/s'), bar, name);
      column.append(
        part('small', isPrimary ? 'writes' : '', isPrimary ? `all ${round(writes)} writes/s` : 'no writes'),
      );
      return column;
    }),
  );
}

/** Draws the reads of all servers as a stacked area chart. */
function drawReads(samples, ids) {
  const heights = samples.map(({ reads }) => ids.reduce((sum, id) => sum + (reads[id] ?? 0), 0));
  const max = Math.max(1, ...heights);
  const below = samples.map(() => 0);
  const areas = ids.map((id, i) => {
    const low = below.map((value, x) => point(x, value, max, 120, samples.length));
    for (const [x, { reads }] of samples.entries()) below[x] += reads[id] ?? 0;
    const high = below.map((value, x) => point(x, value, max, 120, samples.length));
    return `<polygon points="${[...high, ...low.reverse()].join(' ')}" fill="${colorOf(i)}" fill-opacity="0.85"/>`;
  });
  byId('reads').innerHTML = areas.join('');
}

function drawWrites(samples) {
  const max = Math.max(10, ...samples.map(({ writes }) => writes));
  const points = samples.map(({ writes }, x) => point(x, writes, max, 44, samples.length));
  byId('writes').innerHTML =
    `<polyline points="${points.join(' ')}" fill="none" stroke="var(--writes)" stroke-width="2" vector-effect="non-scaling-stroke"/>`;
}

/** Returns the SVG coordinates of a sample. The newest sample is at the right edge. */
function point(x, value, max, height, count) {
  return `${(WIDTH - ((count - 1 - x) * WIDTH) / 59).toFixed(1)},${(height - (value / max) * (height - 4)).toFixed(1)}`;
}

function drawAnswers(servers, writes, total, stale, { eventual, late }) {
  const primary = servers.find(({ role }) => role === 'primary');
  const replicas = servers.filter(({ role }) => role === 'replica');
  const onReplicas = replicas.reduce((sum, { reads }) => sum + reads, 0);
  const share = total === 0 ? 0 : Math.round((onReplicas / total) * 100);
  byId('answer-where').textContent = primary
    ? `All ${round(writes)} writes a second go to ${primary.id}, the primary. ${share} % of the reads are answered by replicas.`
    : 'There is no primary at the moment. Writes wait, reads go on.';
  const each = replicas.length === 0 ? 0 : onReplicas / replicas.length;
  byId('answer-double').textContent =
    `A replica. Now ${replicas.length} of them answer about ${round(each)} reads a second each; with one more it would be ${round(onReplicas / (replicas.length + 1))}. ` +
    'The writes stay where they are: each replica has to repeat all of them.';
  const advice = eventual
    ? `Reads now take any replica${late ? '.' : ', and it is more likely when replicas are late.'}`
    : 'Reads now wait for a replica that has the letter, or go to the primary. Tick both boxes to allow it.';
  byId('answer-stale').textContent =
    `The read went to a replica that had not replayed the letter yet. Cases in the last minute: ${stale}. ${advice}`;
}

for (const button of document.querySelectorAll('[data-do]'))
  button.addEventListener('click', () => fetchAndDraw(`/lab/${button.dataset.do}`, { method: 'POST' }));
for (const box of document.querySelectorAll('[data-switch]'))
  box.addEventListener('change', () =>
    fetchAndDraw(`/lab/${box.dataset.switch}/${box.checked ? 'on' : 'off'}`, { method: 'POST' }),
  );
byId('crowd').addEventListener('change', () =>
  fetchAndDraw(`/lab/crowd/${2 ** byId('crowd').value}`, { method: 'POST' }),
);

setInterval(async () => {
  if (isPolling) return;
  isPolling = true;
  await fetchAndDraw('/lab/state').catch(() => (byId('now').textContent = 'The lab has ended.'));
  isPolling = false;
}, 1000);
