// Strapi's default service for articles.

module.exports = require('@strapi/strapi').factories.createCoreService('api::article.article');
