// Strapi migrates its database whenever it loads. With the argument `serve` it then listens.

const strapi = require('@strapi/strapi').createStrapi();

if (process.argv[2] === 'serve') strapi.start();
else strapi.load().then(() => process.exit(0));
