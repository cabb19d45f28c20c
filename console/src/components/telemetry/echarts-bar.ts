/** Adds bar charts, which the overview does not need to load. Import it lazily. */
import { BarChart } from 'echarts/charts';
import { use } from 'echarts/core';

use([BarChart]);

export { init } from './echarts';
