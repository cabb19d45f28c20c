CREATE TABLE models (strategy_score real);
