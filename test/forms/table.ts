// Renders the table of events by forms for docs/operating/forms.md.

import { EVENTS } from './events.ts';
import { FORM_NAMES } from './form.ts';

export function renderFormsTable(): readonly string[] {
  const events = Object.values(EVENTS);
  const notes = [...new Set(events.flatMap(({ limits = {} }) => Object.values(limits)))];
  const rows = events.map(({ title, forms = FORM_NAMES, mayFailWrites = [], limits = {} }) => {
    const cells = FORM_NAMES.map(form => {
      if (!forms.includes(form)) return 'does not apply';
      const note = limits[form] === undefined ? '' : ` (${notes.indexOf(limits[form]) + 1})`;
      return `${mayFailWrites.includes(form) ? 'a write may fail' : 'no error'}${note}`;
    });
    return `| ${title} | ${cells.join(' | ')} |`;
  });
  return [
    '| event | one machine | several machines | the proxy alone |',
    '| --- | --- | --- | --- |',
    ...rows,
    '',
    ...notes.map((note, i) => `${i + 1}. ${note}`),
  ];
}
