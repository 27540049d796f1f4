// Strapi's default routes for articles, open to everybody.

const config = Object.fromEntries(['find', 'findOne', 'create', 'update'].map(action => [action, { auth: false }]));

module.exports = require('@strapi/strapi').factories.createCoreRouter('api::article.article', { config });
